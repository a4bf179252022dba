//! Tests comparisons of two directories, and the transfers that follow them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::testing::{self, awkward_tree, wait_until_settled};
use crate::transfer::{self, Pass};

struct Pair(tempfile::TempDir);

impl Pair {
    fn new(parent: &Path) -> Self {
        let pair = Self(tempfile::tempdir_in(parent).unwrap());
        for name in ["source", "copy", "source-work", "copy-work"] {
            fs::create_dir(pair.path(name)).unwrap();
        }
        pair
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn transfer(&self) {
        let pass = Pass { root: &self.path("source"), manifest: &self.path("manifest"), is_last: true };
        transfer::copy(pass, &self.path("copy"), &Job::default()).unwrap();
    }

    fn digests(&self) -> Vec<u8> {
        let mut digests = Vec::new();
        describe(Tree { root: &self.path("copy"), work: &self.path("copy-work") }, &mut digests).unwrap();
        digests
    }

    fn compare(&self, digests: &[u8]) -> io::Result<Option<PathBuf>> {
        compare(Tree { root: &self.path("source"), work: &self.path("source-work") }, digests, &self.path("manifest"))
    }
}

fn overwrite_and_keep_time(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let modified = file.metadata()?.modified()?;
    file.write_all_at(b"damage", 3 << 20)?;
    file.set_modified(modified)
}

#[test]
fn finds_each_kind_of_difference_and_the_next_pass_repairs_only_that_as_root() {
    type Damage = fn(&Path) -> io::Result<()>;
    let cases: [(&str, Damage); 7] = [
        ("a/large", overwrite_and_keep_time),
        ("a/large", |path| Ok(rustix::fs::removexattr(path, "user.test")?)),
        ("sparse", |path| chown(path, Some(7), None)),
        ("a/empty", |path| fs::set_permissions(path, Permissions::from_mode(0o500))),
        ("out", |path| fs::remove_file(path)),
        ("extra", |path| fs::write(path, "")),
        ("zzz", |path| fs::write(path, "")),
    ];

    let pair = Pair::new(&std::env::temp_dir());
    awkward_tree(&pair.path("source"));
    pair.transfer();
    wait_until_settled(pair.0.path());
    assert_eq!(pair.compare(&pair.digests()).unwrap(), None);

    let linked_file_changed_at = || fs::metadata(pair.path("copy/a.txt")).unwrap().ctime();
    let before = linked_file_changed_at();
    for (name, damage) in cases {
        damage(&pair.path("copy").join(name)).unwrap();
        assert_eq!(pair.compare(&pair.digests()).unwrap(), Some(Path::new("/").join(name)));

        pair.transfer();
        assert_eq!(testing::describe(&pair.path("copy")), testing::describe(&pair.path("source")));
    }

    assert_eq!(linked_file_changed_at(), before);
}

#[test]
fn a_damaged_or_truncated_stream_never_confirms_a_copy() {
    // Each comparison syncs its file system, which is slow on a busy disk.
    let pair = Pair::new(Path::new("/dev/shm"));
    fs::write(pair.path("source/file"), "content").unwrap();
    pair.transfer();
    let digests = pair.digests();

    let mut rng = StdRng::seed_from_u64(0);
    for index in 0..digests.len() {
        assert!(pair.compare(&digests[..index]).is_err());

        let mut damaged = digests.clone();
        damaged[index] ^= rng.random_range(1..=u8::MAX);
        assert!(!matches!(pair.compare(&damaged), Ok(None)), "byte {index}");
    }
}
