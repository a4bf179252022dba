//! Tests which kubeconfigs are renewed, and what stays in them.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::SystemTime;

use node_base::secrets::{KubeconfigCluster, Secrets};

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

struct Machine {
    _home: tempfile::TempDir,
    secrets: Secrets,
    renewer: Renewer,
    issued: Cell<u32>,
}

fn secrets() -> Secrets {
    Secrets::create("c", SystemTime::now()).unwrap()
}

fn kubeconfig(secrets: &Secrets, holder: &KubeconfigUser, days_ago: u32) -> String {
    kubeconfig_at(secrets, holder, SystemTime::now() - DAY * days_ago)
}

fn kubeconfig_at(secrets: &Secrets, holder: &KubeconfigUser, now: SystemTime) -> String {
    let cluster = KubeconfigCluster { name: "c".into(), server: "https://node:6443".into(), nodes: Vec::new() };
    secrets.kubeconfig(&cluster, holder, now).unwrap()
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let renewer = Renewer { path: home.path().join("config"), foreign: BTreeSet::new() };
        Self { _home: home, secrets: secrets(), renewer, issued: Cell::new(0) }
    }

    fn write(&self, text: &str) {
        atomic::write(&self.renewer.path, text.as_bytes(), 0o600).unwrap();
    }

    /// Returns the file after one round.
    async fn renew(&mut self) -> String {
        let issue = async {
            self.issued.set(self.issued.get() + 1);
            Ok(kubeconfig(&self.secrets, &KubeconfigUser::administrator(), 0))
        };
        self.renewer.renew(clock::unix_seconds(), issue).await.unwrap();
        fs::read_to_string(&self.renewer.path).unwrap()
    }
}

#[tokio::test]
async fn an_old_or_expired_certificate_is_replaced_and_edits_stay() {
    for days_ago in [250, 500] {
        let mut machine = Machine::new();
        let old = kubeconfig(&machine.secrets, &KubeconfigUser::administrator(), days_ago);
        machine.write(&format!("# mine\n{}", old.replace("node:6443", "edited:443")));

        let renewed = machine.renew().await;
        assert!(renewed.starts_with("# mine\n") && renewed.contains("edited:443"), "{renewed}");

        let config = kubeconfig_client::parse(&renewed).unwrap();
        assert!(logins(&config)[0].certificate.not_after > clock::unix_seconds() + 364 * 86_400);
        assert!(kubeconfig_client::Server::of(&config, None).is_ok(), "the key matches the certificate");

        assert_eq!(machine.renew().await, renewed);
        assert_eq!(machine.issued.get(), 1);
    }
}

#[tokio::test]
async fn a_renewal_waits_for_a_ca_that_is_due_too() {
    let mut machine = Machine::new();
    let administrator = KubeconfigUser::administrator();
    let old = kubeconfig(&machine.secrets, &administrator, 0);
    machine.write(&old);

    let downtime = DAY * 3600;
    let issue = async { Ok(kubeconfig_at(&machine.secrets, &administrator, SystemTime::now() + downtime)) };
    let now = clock::unix_seconds() + downtime.as_secs().cast_signed();
    let error = machine.renewer.renew(now, issue).await.unwrap_err();

    assert_eq!(error.to_string(), "the cluster's CA has not been renewed yet");
    assert_eq!(fs::read_to_string(&machine.renewer.path).unwrap(), old);
}

#[tokio::test]
async fn other_kubeconfigs_stay_unchanged() {
    let mut machine = Machine::new();
    let administrator = KubeconfigUser::administrator();

    for text in [
        kubeconfig(&machine.secrets, &administrator, 200),
        kubeconfig(&machine.secrets, &KubeconfigUser { user: "ann".into(), ..administrator.clone() }, 300),
        kubeconfig(&machine.secrets, &KubeconfigUser { validity: DAY, ..administrator.clone() }, 0),
        kubeconfig(&secrets(), &administrator, 300),
        "not: [a kubeconfig".to_owned(),
    ] {
        machine.write(&text);
        assert_eq!(machine.renew().await, text);
        assert_eq!(machine.renew().await, text);
    }
    assert_eq!(machine.issued.get(), 1, "only the other cluster's file needs a comparison, and only once");
}

#[tokio::test]
async fn a_file_that_others_may_read_gets_no_new_credential() {
    let mut machine = Machine::new();
    let text = kubeconfig(&machine.secrets, &KubeconfigUser::administrator(), 300);
    let path = machine.renewer.path.clone();

    machine.write(&text);
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    assert_eq!(machine.renew().await, text);

    machine.write(&text);
    fs::rename(&path, path.with_extension("target")).unwrap();
    symlink(path.with_extension("target"), &path).unwrap();
    assert_eq!(machine.renew().await, text);
}

#[tokio::test]
async fn a_failed_request_names_the_expired_certificate() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let text = kubeconfig(&secrets(), &KubeconfigUser::administrator(), 400);
    let text = text.replace("node:6443", &listener.local_addr().unwrap().to_string());
    let server = kubeconfig_client::Server::of(&kubeconfig_client::parse(&text).unwrap(), None).unwrap();

    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let error = server.without_proxy().get("/version").await.err().unwrap();

    assert!(matches!(error, kubeconfig_client::Error::Expired(_)), "{error}");
}
