//! Resolves a process's user and groups from the image's `/etc/passwd` and `/etc/group`. These functions do no I/O.
//!
//! See `User` in <https://github.com/opencontainers/image-spec/blob/main/config.md>.

use crate::{RuntimeError, Security};

/// The highest user ID, as in a pod's `runAsUser`. To the kernel, the highest 32-bit ID means "stay root".
const UID_MAX: u32 = i32::MAX.unsigned_abs();

/// The user and groups of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResolvedUser {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The groups that list the user as a member.
    pub(crate) groups: Vec<u32>,
}

/// The contents of an image's `/etc/passwd` and `/etc/group`.
#[derive(Debug, Default)]
pub(crate) struct UserDatabase {
    pub(crate) passwd: String,
    pub(crate) group: String,
}

/// A line of `/etc/passwd`.
struct Account<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
}

impl UserDatabase {
    /// Resolves the user from the pod's settings, or else from the image's `USER`.
    pub(crate) fn resolve(&self, security: &Security, image_user: &str) -> Result<ResolvedUser, RuntimeError> {
        let invalid = |problem: &str| RuntimeError::Invalid {
            field: "user of the image",
            value: image_user.to_owned(),
            reason: format!("{problem}; set securityContext.runAsUser"),
        };

        // Unlike Docker, Kubernetes ignores the group in `user:group`.
        let name = image_user.split_once(':').map_or(image_user, |(name, _)| name);
        let image_uid = if name.is_empty() { Some(0) } else { name.parse().ok() };
        let uid = security.user.or(image_uid);

        let account = self.accounts().find(|account| uid.map_or(account.name == name, |uid| account.uid == uid));
        let account = account.as_ref();
        let uid = uid.or(account.map(|account| account.uid));
        let uid = uid.ok_or_else(|| invalid("it is not in the image's /etc/passwd"))?;
        if uid > UID_MAX {
            return Err(invalid("its ID is out of range"));
        }

        Ok(ResolvedUser {
            uid,
            gid: security.group.or(account.map(|account| account.gid)).unwrap_or(0),
            groups: account.map(|account| self.memberships(account.name)).unwrap_or_default(),
        })
    }

    fn accounts(&self) -> impl Iterator<Item = Account<'_>> {
        records(&self.passwd).filter_map(|fields| {
            let [name, _, uid, gid, ..] = fields[..] else { return None };
            Some(Account { name, uid: uid.parse().ok()?, gid: gid.parse().ok()? })
        })
    }

    /// Returns the IDs of the groups that list `user` as a member in the image's `/etc/group`.
    fn memberships(&self, user: &str) -> Vec<u32> {
        let groups = records(&self.group).filter_map(|fields| {
            let [name, _, gid, members, ..] = fields[..] else { return None };

            // As in containerd, the group that is named after the user is only ever the primary group.
            let is_member = name != user && members.split(',').any(|member| member == user);
            if is_member { gid.parse().ok() } else { None }
        });

        groups.collect()
    }
}

/// Splits each line of a `passwd` or `group` file into its fields, skipping comments.
fn records(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().map(str::trim).filter(|line| !line.starts_with('#')).map(|line| line.split(':').collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_the_pods_user_or_the_images() {
        let database = UserDatabase {
            passwd: "root:x:0:0:root:/root:/bin/sh\nweb:x:33:44::/:/bin/sh\n".into(),
            group: "root:x:0:\nweb:x:44:web\nlogs:x:7:other,web \n#old:x:8:web\n".into(),
        };

        let cases = [
            (None, None, "", Some("0:0 []")),
            (None, None, "web", Some("33:44 [7]")),
            (None, None, "33", Some("33:44 [7]")),
            (None, None, "web:missing", Some("33:44 [7]")),
            (None, None, "1000:1001", Some("1000:0 []")),
            (None, None, "missing", None),
            (None, Some(6), "web", Some("33:6 [7]")),
            (Some(33), None, "missing", Some("33:44 [7]")),
            (Some(5), Some(6), "web", Some("5:6 []")),
        ];
        for (user, group, image, expected) in cases {
            let resolved = database.resolve(&Security { user, group, ..Security::default() }, image).ok();
            let resolved = resolved.map(|user| format!("{}:{} {:?}", user.uid, user.gid, user.groups));
            assert_eq!(resolved.as_deref(), expected, "{user:?} {group:?} {image}");
        }
    }

    /// CVE-2024-40635: an ID that overflowed became root.
    #[test]
    fn rejects_user_ids_that_overflow() {
        let database = UserDatabase { passwd: "wraps:x:4294967296:0::/:/bin/sh\n".into(), group: String::new() };

        for image in ["2147483648", "4294967295", "4294967296", "4294967296:0", "-1", "wraps"] {
            assert!(database.resolve(&Security::default(), image).is_err(), "{image}");
        }
        assert!(database.resolve(&Security { user: Some(u32::MAX), ..Security::default() }, "").is_err());
    }
}
