//! containerd tasks, the processes of containers: starting, inspecting, signalling and reaping them.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use containerd_client::events::{TaskExit, TaskOom, TaskStart};
use containerd_client::services::v1::tasks_client::TasksClient;
use containerd_client::services::v1::{
    CreateTaskRequest, GetRequest, KillRequest, ListTasksRequest, StartRequest, UpdateTaskRequest, WaitRequest,
};
use containerd_client::types::Mount;
use containerd_client::types::v1::{Process, Status as Phase};
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::streams::stdio::TaskStdio;
use super::{Containerd, Record, time};
use crate::{ContainerEvent, ContainerId, Exit, Resources, RuntimeError, labels, oci};

/// The type URL of a container's resources.
const RESOURCES_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/LinuxResources";

/// The exit code that Kubernetes reports for a container that failed to start.
const EXIT_CODE_NOT_STARTED: i32 = 128;

impl Containerd {
    pub(super) fn tasks(&self) -> TasksClient<Channel> {
        TasksClient::new(self.channel())
    }

    /// Returns a container's task, which is containerd's term for its process, or `None` if it has none.
    pub(super) async fn task(&self, id: &str) -> Result<Option<Process>, RuntimeError> {
        let request = self.request(GetRequest { container_id: id.to_owned(), exec_id: String::new() });
        match self.tasks().get(request).await {
            Ok(response) => Ok(response.into_inner().process),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.call_error("read a task")(status)),
        }
    }

    /// Returns the tasks of these records by ID, and possibly others. A task whose shim does not respond is omitted.
    pub(super) async fn tasks_of(&self, records: Vec<&Record>) -> Result<HashMap<String, Process>, RuntimeError> {
        // A full list makes containerd query every shim on the machine in turn.
        const SINGLE_QUERIES_MAX: usize = 4;
        if records.len() > SINGLE_QUERIES_MAX {
            return self.all_tasks().await;
        }

        let mut tasks = HashMap::new();
        for record in records {
            // A single query fails if its shim does not respond, whereas the list omits that task.
            let Ok(task) = self.task(&record.id).await else { return self.all_tasks().await };
            tasks.extend(task.map(|task| (record.id.clone(), task)));
        }

        Ok(tasks)
    }

    async fn all_tasks(&self) -> Result<HashMap<String, Process>, RuntimeError> {
        let request = self.request(ListTasksRequest::default());
        let listed = self.tasks().list(request).await.map_err(self.call_error("list tasks"))?.into_inner().tasks;

        let id_of = |task: &Process| if task.id.is_empty() { task.container_id.clone() } else { task.id.clone() };
        Ok(listed.into_iter().map(|task| (id_of(&task), task)).collect())
    }

    /// Creates and starts a container's task. Distinguishes faults of the container from runtime errors.
    pub(super) async fn start_task(&self, record: &Record, rootfs: Vec<Mount>) -> Result<(), RuntimeError> {
        let id = &record.id;
        let terminal = record.labels.contains_key(labels::TTY);
        let TaskStdio { stdin, stdout, stderr } = self.create_stdio(record).await?;
        let create = CreateTaskRequest {
            container_id: id.clone(),
            rootfs,
            stdin,
            stdout,
            stderr,
            terminal,
            ..CreateTaskRequest::default()
        };

        let Err(status) = self.create_and_start(record, create).await else { return Ok(()) };
        if !is_the_containers_fault(&status) {
            return Err(self.call_error("start a container")(status));
        }

        let message = status.message().to_owned();
        let now = clock::now();
        let failed = Exit {
            code: Some(EXIT_CODE_NOT_STARTED),
            oom_killed: false,
            started_at: now,
            finished_at: now,
            message: Some(message.clone()),
        };

        // Store the exit before the task is deleted, as `reap` does.
        self.label(id, labels::exit_to_labels(&failed)).await?;
        self.delete_task(id).await?;
        Err(RuntimeError::Start { message })
    }

    /// Creates a container's task unless it exists, records the start time, and starts the task.
    async fn create_and_start(&self, record: &Record, create: CreateTaskRequest) -> Result<(), Status> {
        if let Err(status) = self.create_task(record, create).await
            && status.code() != Code::AlreadyExists
        {
            return Err(status);
        }

        // Record the start time only while the task exists, so that a start time without a task means that it was lost.
        let started_at = vec![(labels::STARTED_AT, clock::now().to_string())];
        self.label(&record.id, started_at).await.map_err(|error| Status::unavailable(error.to_string()))?;

        let start = StartRequest { container_id: record.id.clone(), exec_id: String::new() };
        self.tasks().start(self.request(start)).await.map(drop)
    }

    /// Updates a container's resources and labels.
    pub(super) async fn update_container(
        &self,
        id: &ContainerId,
        resources: &Resources,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        let record = self.existing(id).await?;

        let used_bytes =
            record.labels.get(labels::CGROUP).and_then(|cgroup| self.shared.cgroups.memory(Path::new(cgroup)));
        // The kernel would enforce such a limit by killing the container, or reject it with EBUSY on cgroup v1.
        if let Some(used_bytes) = used_bytes
            && let Some(limit) = resources.memory_bytes_max
            && used_bytes > limit
        {
            let message = format!("attempting to set memory limit ({limit}) below current usage ({used_bytes})");
            return Err(RuntimeError::Refused { call: "resize a container", message });
        }

        let mut limits = oci::linux_resources(resources, self.shared.cgroups.is_unified());
        if let Some(cgroup) = record.labels.get(labels::CGROUP) {
            self.shared.cgroups.omit_unsupported(Path::new(cgroup), &mut limits);
            if self.shared.cgroups.has_swap(Path::new(cgroup)) {
                oci::forbid_swap(&mut limits);
            }
        }

        let encoded = prost_types::Any { type_url: RESOURCES_TYPE.to_owned(), value: limits.to_string().into_bytes() };
        let update =
            UpdateTaskRequest { container_id: id.to_string(), resources: Some(encoded), annotations: HashMap::new() };
        let result = self.tasks().update(self.request(update)).await;
        self.unless_gone(id.as_str(), "resize a container", result).await?;

        let labels = labels.iter().map(|(key, value)| (labels::of_caller(key), value.clone())).collect();
        self.label(id.as_str(), labels).await
    }

    /// Sends a signal to a container's init process, or to all its processes. An exited container is not an error.
    pub(super) async fn kill(&self, id: &str, signal: i32, all: bool) -> Result<(), RuntimeError> {
        let signal = u32::try_from(signal).unwrap_or_default();
        let request = KillRequest { container_id: id.to_owned(), exec_id: String::new(), signal, all };
        let result = self.tasks().kill(self.request(request)).await;
        self.unless_gone(id, "signal a container", result).await
    }

    /// Waits for a container's process to exit.
    pub(super) async fn wait(&self, id: &str) -> Result<(), RuntimeError> {
        let request = WaitRequest { container_id: id.to_owned(), exec_id: String::new() };
        let result = self.tasks().wait(self.request_without_timeout(request)).await;
        self.unless_gone(id, "wait for a container", result).await
    }

    /// Stores an exited container's status in its record and deletes the task.
    pub(super) async fn reap(&self, record: &Record, task: Option<&Process>) -> Result<Exit, RuntimeError> {
        if let Some(exit) = labels::exit_from_labels(&record.labels) {
            self.delete_task(&record.id).await?;
            return Ok(exit);
        }

        let finished_at =
            task.and_then(|task| time(task.exited_at.as_ref())).map_or_else(clock::now, clock::of_machine);
        let cgroup = record.labels.get(labels::CGROUP);
        let exit = Exit {
            code: task.map(|task| i32::try_from(task.exit_status).unwrap_or(i32::MAX)),
            oom_killed: cgroup.is_some_and(|cgroup| self.shared.cgroups.oom_killed(Path::new(cgroup))),
            started_at: labels::time(&record.labels, labels::STARTED_AT).unwrap_or(finished_at),
            finished_at,
            message: None,
        };

        // Store the exit first, because the task's deletion discards its exit code.
        self.label(&record.id, labels::exit_to_labels(&exit)).await?;
        self.delete_task(&record.id).await?;
        Ok(exit)
    }

    /// Ignores a call's error if the task is gone. A shim that exits with its task reports this in several ways,
    /// including a closed connection.
    async fn unless_gone<T>(
        &self,
        id: &str,
        call: &'static str,
        result: Result<T, Status>,
    ) -> Result<(), RuntimeError> {
        match result {
            Err(status) if !is_gone(&status) && self.task(id).await?.is_some() => Err(self.call_error(call)(status)),
            _ => Ok(()),
        }
    }

    /// Deletes the task of an exited process, and completes its log.
    pub(super) async fn delete_task(&self, id: &str) -> Result<(), RuntimeError> {
        let result = self.delete_from_shim(id).await;
        self.unless_gone(id, "remove a task", result).await?;
        self.remove_streams(id).await;
        Ok(())
    }
}

/// Returns whether a task is running or about to. `Unknown` means that the shim did not respond in time, as on a busy
/// host, and does not count as exited.
pub(super) fn is_alive(task: &Process) -> bool {
    matches!(task.status(), Phase::Created | Phase::Running | Phase::Paused | Phase::Pausing | Phase::Unknown)
}

/// Returns whether a task is created but not started.
pub(super) fn is_waiting(task: &Process) -> bool {
    task.status() == Phase::Created
}

/// Converts a containerd event. Returns `None` for events that do not change a container's state.
pub(super) fn container_event(event: prost_types::Any) -> Option<ContainerEvent> {
    let id = match event.type_url.rsplit('/').next()? {
        "containerd.events.TaskStart" => TaskStart::decode(&event.value[..]).ok()?.container_id,
        "containerd.events.TaskOOM" => TaskOom::decode(&event.value[..]).ok()?.container_id,
        "containerd.events.TaskExit" => {
            let exit = TaskExit::decode(&event.value[..]).ok()?;
            // Other exits belong to exec processes.
            if exit.id != exit.container_id {
                return None;
            }
            exit.container_id
        }
        _ => return None,
    };
    Some(ContainerEvent { container: ContainerId::from(id) })
}

/// Returns whether a call failed only because its target has exited. The shim has no status code for that.
pub(super) fn is_gone(status: &Status) -> bool {
    let patterns = ["process already finished", "a stopped container", "process does not exist"];
    status.code() == Code::NotFound || patterns.iter().any(|pattern| status.message().contains(pattern))
}

/// Returns whether a start failure is specific to the container. OCI runtime errors have the code `Unknown`, while
/// containerd's have specific codes. A shim that died while starting may leave its directory behind, which blocks this
/// ID, so the container must be replaced.
fn is_the_containers_fault(status: &Status) -> bool {
    let patterns = ["OCI runtime", "runc", "exec:", "mount", "file exists"];
    status.code() == Code::Unknown && patterns.iter().any(|pattern| status.message().contains(pattern))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permanent_start_failures_are_the_containers_fault() {
        let check = |status: Status, expected: bool| assert_eq!(is_the_containers_fault(&status), expected, "{status}");
        check(Status::unknown("OCI runtime create failed: exec: \"x\": not found"), true);
        check(Status::unknown("failed to start shim: mkdir /run/containerd/task/mesh/a: file exists"), true);
        check(Status::unknown("context deadline exceeded"), false);
        check(Status::unavailable("runc: connection refused"), false);
    }
}
