//! Runs SeaweedFS as a real S3 server.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::json;

/// The server's only access key ID.
pub const ACCESS_KEY_ID: &str = "mesh-test";

/// Its secret access key.
pub const SECRET_ACCESS_KEY: &str = "mesh/test+secret";

const BUCKET: &str = "backups";

/// SeaweedFS's default S3 port.
const PORT: u16 = 8333;

/// How long the server may take to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// An S3 server with one bucket. It is killed on drop.
#[derive(Debug)]
pub struct S3Server {
    dir: PathBuf,
    address: IpAddr,
    process: Child,
}

impl S3Server {
    /// Starts a server on an address that no other one uses. It keeps the objects that are already in `dir`.
    ///
    /// # Errors
    /// Fails if `weed` is not on the `PATH`, or if the server does not start.
    pub fn start(dir: &Path, address: IpAddr) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let credentials = json!([{ "accessKey": ACCESS_KEY_ID, "secretKey": SECRET_ACCESS_KEY }]);
        let identity =
            json!({ "name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"] });
        fs::write(dir.join("s3.json"), json!({ "identities": [identity] }).to_string())?;

        let mut command = Command::new("weed");
        command.args([
            "server",
            "-s3",
            "-s3.config=s3.json",
            "-dir=.",
            "-master.telemetry=false",
            "-master.volumeSizeLimitMB=1024",
        ]);
        command.args([
            "-volume.max=100",
            "-volume.minFreeSpace=100MiB",
            "-filer.localSocket=filer.sock",
            "-s3.localSocket=s3.sock",
        ]);
        command.args([format!("-ip={address}"), format!("-ip.bind={address}")]).current_dir(dir);

        let log = File::create(dir.join("log"))?;
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;

        let mut server = Self { dir: dir.to_owned(), address, process };
        server.wait_until_listening()?;
        server.create_bucket()?;
        Ok(server)
    }

    /// Returns the bucket's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}:{PORT}/{BUCKET}", self.address)
    }

    fn wait_until_listening(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect((self.address, PORT)).is_err() {
            if Instant::now() > deadline || self.process.try_wait()?.is_some() {
                let log = fs::read_to_string(self.dir.join("log"))?;
                return Err(io::Error::other(format!("SeaweedFS did not start: {log}")));
            }

            // awaited: the server announces its port in no other way
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    fn create_bucket(&self) -> io::Result<()> {
        let mut command = Command::new("weed");
        command.args(["shell".to_owned(), format!("-master={}:9333", self.address)]).current_dir(&self.dir);

        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        if let Some(mut input) = shell.stdin.take() {
            writeln!(input, "s3.bucket.create -name {BUCKET}")?;
        }

        // The shell exits because its input is closed.
        shell.wait().map(drop)
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
