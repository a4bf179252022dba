//! Generates kubeconfigs with a client certificate.

use std::time::{Duration, SystemTime};

use net_cluster::ca::{CaError, Profile};

use super::{CERTIFICATE_VALIDITY, Secrets, SecretsError, pem};

/// The default user of `mesh kubeconfig`, named as in kubeadm.
const ADMIN_USER: &str = "kubernetes-admin";

/// The group that RBAC allows everything.
const ADMIN_GROUP: &str = "system:masters";

/// The identity that a kubeconfig grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubeconfigUser {
    /// User name.
    pub user: String,
    /// Groups.
    pub groups: Vec<String>,
    /// Validity of the client certificate.
    pub validity: Duration,
}

impl KubeconfigUser {
    /// Returns the cluster administrator, valid for one year.
    pub fn administrator() -> Self {
        Self { user: ADMIN_USER.into(), groups: vec![ADMIN_GROUP.into()], validity: CERTIFICATE_VALIDITY }
    }

    /// Returns the name of the kubeconfig's user entry.
    fn label(&self) -> String {
        if self.user == ADMIN_USER {
            return "admin@mesh".into();
        }

        // Quote it, because a user name may contain any printable ASCII, including YAML syntax.
        api_json::Value::from(format!("{}@mesh", self.user)).to_string()
    }
}

impl Secrets {
    /// Generates a kubeconfig for `holder` and `server` (`https://host:port`). Each node name and server in `others`
    /// becomes a fallback context. The kubeconfig stays valid after a CA rotation that is in progress.
    ///
    /// # Errors
    /// Fails if the certificate cannot be issued.
    pub fn kubeconfig(
        &self,
        server: &str,
        others: &[(String, String)],
        holder: &KubeconfigUser,
        now: SystemTime,
    ) -> Result<String, SecretsError> {
        let profile = Profile::Client { user: holder.user.clone(), groups: holder.groups.clone() };
        let signer = self.next.as_ref().map_or(&self.api, |next| &next.secrets.api);
        let issued = signer.issue(&profile, now, holder.validity)?;

        let authority = base64(&self.api_authority_pem());
        let certificate = base64(&pem("CERTIFICATE", &issued.certificate));
        // The fabric8 Java client takes the algorithm from the PEM label, and assumes RSA for PKCS#8.
        let key = base64(&pem("EC PRIVATE KEY", &issued.key.to_sec1().map_err(CaError::from)?));

        let label = holder.label();
        let first = ("mesh".to_owned(), server);
        let others = others.iter().map(|(node, server)| (format!("mesh-{node}"), server.as_str()));

        let mut clusters = String::new();
        let mut contexts = String::new();
        for (name, server) in std::iter::once(first).chain(others) {
            clusters += &format!(
                "- name: {name}\n  cluster:\n    server: {server}\n    certificate-authority-data: {authority}\n"
            );
            contexts += &format!("- name: {name}\n  context:\n    cluster: {name}\n    user: {label}\n");
        }

        Ok(format!(
            "apiVersion: v1\nkind: Config\nclusters:\n{clusters}users:\n- name: {label}\n  user:\n    \
             client-certificate-data: {certificate}\n    client-key-data: {key}\ncontexts:\n{contexts}current-context: mesh\n"
        ))
    }
}

fn base64(text: &str) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kubeconfig(holder: &KubeconfigUser) -> String {
        let secrets = Secrets::create("c", SystemTime::now()).unwrap();
        let others = [("n2".to_owned(), "https://127.0.0.2:6443".to_owned())];
        secrets.kubeconfig("https://127.0.0.1:6443", &others, holder, SystemTime::now()).unwrap()
    }

    #[test]
    fn kubeconfig_has_required_fields() {
        let text = kubeconfig(&KubeconfigUser::administrator());
        for part in [
            "server: https://127.0.0.1:6443",
            &format!("client-key-data: {}", base64("-----BEGIN EC PRIVATE KEY--")),
            "    user: admin@mesh\n",
            "current-context: mesh\n",
            "- name: mesh-n2\n  cluster:\n    server: https://127.0.0.2:6443\n",
            "    cluster: mesh-n2\n    user: admin@mesh\n",
        ] {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
    }

    #[test]
    fn kubeconfig_names_its_user() {
        let holder =
            KubeconfigUser { user: "ann:#'".into(), groups: vec!["dev".into()], ..KubeconfigUser::administrator() };
        assert!(kubeconfig(&holder).contains("- name: \"ann:#'@mesh\"\n"));
    }
}
