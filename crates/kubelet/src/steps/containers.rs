//! The steps on sandboxes and containers that take more than one call to the runtime.

use std::path::Path;

use api::kinds::runtime_class::RUNTIME_CLASS;
use api_views::{Pod, RuntimeClass};
use container_runtime::{ContainerId, ContainerSpec, Propagation, Resources, RuntimeError, SandboxSpec};
use kubelet_core::step::Target;
use tracing::warn;

use super::termination_message::remove_log;
use super::{StepError, StepExecutor};
use crate::context::KubeletContext;
use crate::logs::log_archive::LogArchive;
use crate::logs::log_links;
use crate::runtime::runtime_cache::Scope;
use crate::runtime::security_profiles;
use crate::volumes::mounts;

impl StepExecutor<'_> {
    pub(super) async fn run_sandbox(&self, spec: &SandboxSpec, runtime_class: &str) -> Result<(), StepError> {
        let mut spec = spec.clone();
        spec.handler = self.handler(runtime_class).await?;
        spec.namespaces.users = self.users().await?;

        self.kubelet.runtime.client.run_sandbox(&spec).await?;
        Ok(())
    }

    /// Returns the runtime handler of a RuntimeClass.
    async fn handler(&self, name: &str) -> Result<String, StepError> {
        if name.is_empty() {
            return Ok(String::new());
        }
        if let Some(cached) = self.kubelet.pods.references.cached(&RUNTIME_CLASS, "", name) {
            return Ok(RuntimeClass::of(&cached).handler().to_owned());
        }

        match self.kubelet.api.get(&RUNTIME_CLASS, "", name).await {
            Ok(class) => Ok(RuntimeClass::of(&class).handler().to_owned()),
            Err(cause) => Err(StepError::RuntimeClass { name: name.to_owned(), cause }),
        }
    }

    /// Creates a container from its planned spec, after adding what the planner cannot know: security profiles and
    /// devices.
    pub(super) async fn create_container(&self, planned: &ContainerSpec) -> Result<ContainerId, StepError> {
        let collected = &self.kubelet.paths.collected;
        if let Some(log) = &planned.log_path {
            log_links::prepare(collected, log)?;
        }

        let mut spec = Box::new(planned.clone());
        self.resolve_profiles(&mut spec).await?;
        self.add_devices(&mut spec).await?;

        if spec.mounts.iter().any(|mount| mount.propagation != Propagation::Private) {
            let root = self.kubelet.node_info().root.join("");
            mounts::blocking(move || mounts::share(&root)).await?;
        }

        let created = self.kubelet.runtime.client.create(&spec).await;
        if matches!(created, Err(RuntimeError::ImageMissing(_))) {
            self.kubelet.runtime.cache.forget_images();
        }
        let id = created?;

        if let Some(log) = &spec.log_path
            && let Err(error) = log_links::link(collected, log, &self.worker.pod_ref(), &spec.name, id.as_str())
        {
            warn!(%error, "cannot link the container log; log collectors will not find it");
        }
        Ok(id)
    }

    /// Replaces the seccomp and AppArmor settings in a spec with the profiles that the runtime will apply.
    async fn resolve_profiles(&self, spec: &mut ContainerSpec) -> Result<(), StepError> {
        let root = &self.kubelet.node_info().root;
        let security = &mut spec.security;

        security.seccomp = security_profiles::seccomp(&self.kubelet.paths.seccomp, root, &security.seccomp).await?;
        security.app_armor = security_profiles::resolve_app_armor(&security.app_armor).await?;
        Ok(())
    }

    /// Adds the container's devices from device plugins and DRA claims to its spec. Does nothing if the pod is gone.
    async fn add_devices(&self, spec: &mut ContainerSpec) -> Result<(), StepError> {
        let KubeletContext { pods, runtime, plugins, .. } = self.kubelet.as_ref();
        let Some(object) = pods.manager.desired(&self.worker.uid) else { return Ok(()) };
        let pod = Pod::of(&object);

        plugins.devices.allocate(&pods.manager, &runtime.cache, pod, spec).await?;
        plugins.claims.apply_devices(pod, spec)?;
        Ok(())
    }

    pub(super) async fn resize_container(
        &self,
        target: &Target,
        resources: &Resources,
        label: Option<&(String, String)>,
    ) -> Result<(), StepError> {
        let labels = label.into_iter().cloned().collect();
        self.kubelet.runtime.client.update(&self.id(target)?, resources, &labels).await?;

        // A resize produces no runtime event, so relist explicitly.
        Ok(self.kubelet.runtime.cache.refresh_and_wake(Scope::Pod(&self.worker.uid), &self.kubelet.pods.queue).await?)
    }

    /// Sets the limits of the pod's cgroup. Fails if the pod already uses more memory than the new limit.
    pub(super) async fn resize_pod(&self, cgroup: &Path, resources: &Resources) -> Result<(), StepError> {
        let runtime = &self.kubelet.runtime.client;

        // On cgroup v2, a limit below the usage would invoke the OOM killer.
        let usages = runtime.usage(vec![cgroup.to_owned()]).await?;
        if let Some(usage) = usages.get(cgroup)
            && let Some(limit) = resources.memory_bytes_max
            && usage.memory > limit
        {
            return Err(StepError::LimitBelowUsage { limit, used: usage.memory });
        }

        Ok(runtime.set_cgroup_limits(cgroup, resources).await?)
    }

    pub(super) async fn remove_container(&self, target: &Target, log: Option<&Path>) -> Result<(), StepError> {
        self.kubelet.runtime.client.remove(&self.id(target)?).await?;

        if let Some(log) = log {
            LogArchive::new(&self.kubelet.paths).add_attempt(log).await;
            remove_log(log)?;
        }
        Ok(())
    }
}
