//! Turns the pod templates of published manifests into cases that run only the stand-in and cannot touch the machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use compare::{CALL, MAIN};
use serde_json::{Value, json};

use super::references;
use crate::files::read_text;
use crate::json::{items, items_mut, merge, remove, text};
use crate::kubelet::case::{Case, HOOKS, HOST_ROOT, HostFile, Image, PROBES, REGISTRY, empty_pod, stand_in};

/// Fields that need other nodes, objects or controllers, or that would end the pod at an arbitrary moment.
const REMOVED_FIELDS: &[&str] = &[
    "activeDeadlineSeconds",
    "affinity",
    "nodeSelector",
    "priority",
    "priorityClassName",
    "resourceClaims",
    "runtimeClassName",
    "schedulingGates",
    "terminationGracePeriodSeconds",
];

/// The volume types that stay as they are. Host paths are redirected, and any other type becomes a local claim.
const KEPT_VOLUMES: [&str; 5] = ["configMap", "downwardAPI", "emptyDir", "projected", "secret"];

/// Mount points at which an empty directory would keep the stand-in from running.
const NEEDED_PATHS: [&str; 7] = ["", "/dev", "/lib", "/lib64", "/proc", "/sys", "/usr"];

/// Leaves room in a namespace's name for two numbers.
const FILE_NAME_CHARS_MAX: usize = 50;

pub(crate) fn cases(dir: &Path) -> Result<Vec<Case>> {
    let mut cases = Vec::new();

    for file in files(dir)? {
        let objects = parse(&read_text(&file)?).with_context(|| format!("cannot parse {}", file.display()))?;
        let stem = file.file_stem().unwrap_or_default().to_string_lossy().to_lowercase();
        let stem = stem.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");

        for template in objects.iter().filter_map(template) {
            let name = format!("t-{stem:.FILE_NAME_CHARS_MAX$}-{:03}", cases.len());
            cases.push(convert(name, template));
        }
    }

    ensure!(!cases.is_empty(), "{} contains no pod template", dir.display());
    Ok(cases)
}

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in dir.read_dir().with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            paths.extend(files(&entry.path())?);
        } else if entry.path().extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json") {
            paths.push(entry.path());
        }
    }

    paths.sort();
    Ok(paths)
}

/// Reads YAML as kubectl does: `0644` is octal, and the last of two equal keys counts.
fn parse(yaml: &str) -> Result<Vec<Value>> {
    let options = serde_saphyr::options! {
        legacy_octal_numbers: true,
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
    };
    let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(yaml, options)?;

    let listed: Vec<Value> = documents.iter().flat_map(|list| items(&list["items"])).cloned().collect();
    Ok([documents, listed].concat())
}

/// Returns the pod template of a workload, with the volumes that its controller would add.
fn template(object: &Value) -> Option<Value> {
    let spec = &object["spec"];
    let mut template = match text(&object["kind"]) {
        "Pod" => object.clone(),
        "CronJob" => spec["jobTemplate"]["spec"]["template"].clone(),
        _ => spec["template"].clone(),
    };
    template["spec"]["containers"].as_array()?;

    for claim in items(&spec["volumeClaimTemplates"]) {
        let name = &claim["metadata"]["name"];
        if !items(&template["spec"]["volumes"]).iter().any(|volume| volume["name"] == *name) {
            merge(&mut template["spec"]["volumes"], json!([{"name": name, "persistentVolumeClaim": {}}]));
        }
    }

    Some(template)
}

fn convert(name: String, mut template: Value) -> Case {
    let mut case = Case { name, ..Case::default() };
    let mut spec = template["spec"].take();
    remove(&mut spec, REMOVED_FIELDS);

    let pod_security = spec["securityContext"].clone();
    for list in ["initContainers", "containers"] {
        for container in items_mut(&mut spec, list) {
            convert_container(&case.name, container);
            choose_image(&mut case, &pod_security, container);
        }
    }
    for (number, volume) in items_mut(&mut spec, "volumes").iter_mut().enumerate() {
        convert_volume(&mut case, volume, &format!("volume{number}"));
    }

    let metadata = &template["metadata"];
    case.pod =
        json!({"metadata": {"labels": metadata["labels"], "annotations": metadata["annotations"]}, "spec": spec});
    merge(&mut case.pod, empty_pod());
    case.objects.extend(references::stand_ins(&case.pod));
    case
}

fn convert_container(case: &str, container: &mut Value) {
    let name = text(&container["name"]).to_owned();
    merge(container, stand_in(case, &name));

    if !items(&container["command"]).is_empty() {
        prepend(&mut container["command"], &[MAIN]);
    }

    for field in PROBES {
        if let Some(probe) = container.get_mut(field).filter(|probe| probe.is_object()) {
            convert_handler(probe, &name, field);
            let timing =
                json!({"initialDelaySeconds": 0, "periodSeconds": 4, "timeoutSeconds": 30, "failureThreshold": 9});
            merge(probe, timing);
            remove(probe, &["successThreshold"]);
        }
    }
    for field in HOOKS {
        if let Some(hook) = container.pointer_mut(&format!("/lifecycle/{field}")) {
            convert_handler(hook, &name, field);
        }
    }

    for mount in items_mut(container, "volumeMounts") {
        let path = text(&mount["mountPath"]).trim_end_matches('/');
        if NEEDED_PATHS.contains(&path) {
            mount["mountPath"] = json!(format!("/moved{path}"));
        }
    }

    // Test machines often lack this capability, and containerd then cannot start the container.
    if let Some(Value::Array(added)) = container.pointer_mut("/securityContext/capabilities/add") {
        added.retain(|capability| capability != "SYS_RESOURCE");
    }

    shrink_requests(&mut container["resources"]);
}

/// Gives a container an image with a non-root user if it relies on that.
fn choose_image(case: &mut Case, pod_security: &Value, container: &mut Value) {
    let mut security = pod_security.clone();
    merge(&mut security, container["securityContext"].clone());

    if security["runAsNonRoot"] == true && security["runAsUser"].is_null() {
        let config = json!({"Entrypoint": [MAIN], "User": "1000"});
        case.images.insert("non-root".to_owned(), Image { config, ..Image::default() });
        container["image"] = json!(format!("{REGISTRY}/{}/non-root:1", case.name));
    }
}

/// Makes the original command the arguments of another, so that its variable references are still expanded.
fn prepend(command: &mut Value, words: &[&str]) {
    let original = std::mem::replace(command, json!(words));
    merge(command, original);
}

fn convert_handler(handler: &mut Value, container: &str, field: &str) {
    if handler["exec"].is_object() {
        prepend(&mut handler["exec"]["command"], &[CALL, field]);
    } else if handler["httpGet"].is_object() {
        remove(&mut handler["httpGet"], &["host", "scheme"]);
        handler["httpGet"]["path"] = json!(format!("/{container}/{field}"));
    } else if handler["tcpSocket"].is_object() {
        remove(&mut handler["tcpSocket"], &["host"]);
    } else if handler["grpc"].is_object() {
        *handler = json!({"tcpSocket": {"port": handler["grpc"]["port"]}});
    } else if handler["sleep"].is_object() {
        handler["sleep"]["seconds"] = json!(1);
    }
}

/// Lets many pods fit on a small node that has no extended resources. Limits stay as they are.
fn shrink_requests(resources: &mut Value) {
    let original = resources.take();

    for (name, request) in [("cpu", "5m"), ("memory", "8Mi"), ("ephemeral-storage", "1Mi")] {
        let limit = &original["limits"][name];
        if !limit.is_null() {
            resources["limits"][name] = limit.clone();
        }
        if !limit.is_null() || !original["requests"][name].is_null() {
            resources["requests"][name] = json!(request);
        }
    }
}

fn convert_volume(case: &mut Case, volume: &mut Value, file: &str) {
    let path = format!("{HOST_ROOT}/{}/{file}", case.name);

    if volume["hostPath"].is_object() {
        let kind = match text(&volume["hostPath"]["type"]) {
            "" => Some(HostFile::Directory),
            // The node creates the types that end in `OrCreate`.
            kind => serde_json::from_value(json!(kind)).ok(),
        };
        case.host_files.extend(kind.map(|kind| (file.to_owned(), kind)));
        volume["hostPath"]["path"] = json!(path);
        return;
    }

    let mut fields = volume.as_object().into_iter().flat_map(|fields| fields.keys());
    if fields.all(|field| field == "name" || KEPT_VOLUMES.contains(&field.as_str())) {
        return;
    }

    case.host_files.insert(file.to_owned(), HostFile::Directory);
    case.objects.push(json!({"kind": "PersistentVolume", "metadata": {"name": file}}));
    let read_only = volume["persistentVolumeClaim"]["readOnly"] == true;
    *volume = json!({"name": volume["name"], "persistentVolumeClaim": {"claimName": file, "readOnly": read_only}});
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_keeps_no_host_path_remote_address_or_program() {
        let manifest = "
kind: Pod
spec:
  volumes:
    - {name: a, hostPath: {path: /outside}}
    - {name: b, nfs: {server: outside}}
    - {name: c, secret: {secretName: c, defaultMode: 0400}}
  containers:
    - name: c
      image: outside
      command: [rm]
      livenessProbe: {httpGet: {host: outside, port: 1}}
      lifecycle: {preStop: {exec: {command: [rm]}}}
";
        let case = convert("t".into(), template(&parse(manifest).unwrap()[0]).unwrap());

        let spec = &case.pod["spec"];
        assert!(!spec.to_string().contains("outside"), "{spec}");
        assert_eq!(spec["containers"][0]["command"], json!([MAIN, "rm"]));
        assert_eq!(spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][0], CALL);
        assert_eq!(spec["volumes"][2]["secret"]["defaultMode"], 0o400);
    }
}
