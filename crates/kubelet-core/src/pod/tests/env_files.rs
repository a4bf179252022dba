//! Tests of environment variables that come from files in volumes.

use super::*;

fn reads(file: &str) -> Value {
    let mut one = container("a");
    let from = json!({"fileKeyRef": {"volumeName": "v", "path": file, "key": "MODE"}});
    one["env"] = json!([{"name": "MODE", "valueFrom": from}]);
    let mut spec = spec(&[one]);
    spec["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    spec
}

#[test]
fn env_file_is_awaited_and_read_for_each_start() {
    let script = |_: &str, attempt| if attempt == 0 { Behavior::Exit(100, 1) } else { Behavior::Serve };
    let mut world = World::new(reads("app.env"), script);
    world.run_to(20);
    assert_eq!(state(&world, "a"), "CreateContainerConfigError 0 unready");
    let message = &world.status()["containerStatuses"][0]["state"]["waiting"]["message"];
    assert_eq!(message, "couldn't parse env file");
    let reported = world.events.iter().filter(|event| event.ends_with("Error: couldn't parse env file"));
    assert_eq!(reported.count(), 1, "{:#?}", world.events);
    world.files.insert("app.env", "MODE='fast'");
    world.run_to(31);
    assert_eq!(state(&world, "a"), "running 0 ready");
    let reads = |world: &World| world.steps.iter().filter(|step| step.ends_with("ReadEnvFiles")).count();
    let before = reads(&world);
    world.run_to(200);
    assert_eq!(state(&world, "a"), "running 1 ready");
    assert_eq!(reads(&world), before + 1);
}
