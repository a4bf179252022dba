//! Generates kubeconfigs with a client certificate.

use std::time::{Duration, SystemTime};

use net_cluster::ca::{CaError, Profile};

use super::kubeconfig_contexts::{Entries, KubeconfigCluster};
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
}

impl Secrets {
    /// Generates a kubeconfig for `holder`. It stays valid after a CA rotation that is in progress.
    ///
    /// # Errors
    /// Fails if the certificate cannot be issued.
    pub fn kubeconfig(
        &self,
        cluster: &KubeconfigCluster,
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

        let user = Some(holder.user.as_str()).filter(|user| *user != ADMIN_USER);
        let Entries { clusters, contexts, user, current_context } = cluster.entries(user, &authority);

        Ok(format!(
            "apiVersion: v1\nkind: Config\nclusters:\n{clusters}users:\n- name: {user}\n  user:\n    \
             client-certificate-data: {certificate}\n    client-key-data: {key}\ncontexts:\n{contexts}\
             current-context: {current_context}\n"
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
        let nodes = vec![("n2".to_owned(), "https://127.0.0.2:6443".to_owned())];
        let cluster = KubeconfigCluster { name: "home".into(), server: "https://127.0.0.1:6443".into(), nodes };
        secrets.kubeconfig(&cluster, holder, SystemTime::now()).unwrap()
    }

    #[test]
    fn kubeconfig_has_required_fields() {
        let text = kubeconfig(&KubeconfigUser::administrator());
        for part in [
            "server: https://127.0.0.1:6443",
            &format!("client-key-data: {}", base64("-----BEGIN EC PRIVATE KEY--")),
            "users:\n- name: \"admin@home\"\n",
            "current-context: \"home\"\n",
            "- name: \"home-n2\"\n  cluster:\n    server: https://127.0.0.2:6443\n",
            "- name: \"mesh-n2\"\n  context:\n    cluster: \"home-n2\"\n    user: \"admin@home\"\n",
        ] {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
    }

    #[test]
    fn kubeconfig_names_its_user() {
        let holder =
            KubeconfigUser { user: "ann:#'".into(), groups: vec!["dev".into()], ..KubeconfigUser::administrator() };
        assert!(kubeconfig(&holder).contains("- name: \"ann:#'@home\"\n"));
    }
}
