//! Tests of in-place resizes. The simulated node checks that the pod cgroup always allows its containers' limits.

use super::*;

fn cpu(limit: i64) -> Value {
    json!({"requests": {"cpu": "100m"}, "limits": {"cpu": limit.to_string()}})
}

fn restarting(name: &str) -> Value {
    let mut container = container(name);
    container["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    container
}

fn resize(world: &mut World, pointer: &str, resources: Value) {
    let pod = world.object.as_mut().unwrap();
    pod.pointer_mut(pointer).unwrap()["resources"] = resources;
    pod["metadata"]["generation"] = (pod["metadata"]["generation"].as_i64().unwrap() + 1).into();
}

fn settle(world: &mut World) {
    world.run_to(world.second() + 1);
}

fn is_resizing(world: &World) -> bool {
    conditions(world).contains(&"PodResizeInProgress=True".to_owned())
}

fn count_events(world: &World, part: &str) -> usize {
    world.events.iter().filter(|event| event.contains(part)).count()
}

#[test]
fn resizes_containers_in_any_interleaving() {
    for (seed, crash_after) in (1..=6).flat_map(|seed| (0..8).map(move |crash_after| (seed, crash_after))) {
        let mut world = World::new(spec(&[container("a"), restarting("b")]), |_, _| Behavior::Serve);
        world.seed = Some(seed);
        for (restarts, limit) in [2, 3, 1].into_iter().enumerate() {
            resize(&mut world, "/spec/containers/0", cpu(limit));
            resize(&mut world, "/spec/containers/1", cpu(limit * limit));
            world.crash_after = Some(crash_after).filter(|steps| *steps > 0);
            // The restarts are one second apart, so they must not count as a crash loop.
            settle(&mut world);
            assert!(!is_resizing(&world));
            assert_eq!([state(&world, "a"), state(&world, "b")], [0, restarts].map(|n| format!("running {n} ready")));
            assert_eq!(world.pod_quota, Some((limit + limit * limit) * 100_000));
            assert_eq!(world.status()["containerStatuses"][0]["resources"], cpu(limit));
            assert_eq!(world.status()["resources"]["limits"]["cpu"], (limit + limit * limit).to_string());
        }
        let counts =
            ["ResizeStarted", "ResizeCompleted", "b resize requires restart"].map(|part| count_events(&world, part));
        assert_eq!(counts, [2; 3], "{:#?}", world.events);
    }
}

#[test]
fn containers_inherit_resized_pod_level_limit() {
    let mut limited = restarting("limited");
    limited["resources"] = cpu(1);
    let mut world = World::new(spec(&[container("a"), restarting("b"), limited]), |_, _| Behavior::Serve);
    for (restarts, limit) in [3, 4, 2].into_iter().enumerate() {
        resize(&mut world, "/spec", cpu(limit));
        settle(&mut world);
        assert!(!is_resizing(&world));
        let states = ["a", "b", "limited"].map(|name| state(&world, name));
        assert_eq!(states, [0, restarts, 0].map(|n| format!("running {n} ready")));
        assert_eq!([world.pod_quota, world.quotas["a"], world.quotas["b"]], [Some(limit * 100_000); 3]);
        assert_eq!(world.status()["resources"], cpu(limit));
        assert_eq!(world.status()["allocatedResources"], json!({"cpu": "100m"}));
    }
}

#[test]
fn container_of_earlier_release_restarts_only_for_a_resize() {
    let mut world = World::new(spec(&[restarting("a")]), |_, _| Behavior::Serve);
    resize(&mut world, "/spec", cpu(1));
    settle(&mut world);
    world.observed.containers[0].labels.insert("mesh/resources".into(), r#"{"limits":{},"requests":{}}"#.into());
    world.restart();
    settle(&mut world);
    assert_eq!((state(&world, "a").as_str(), count_events(&world, "Resize")), ("running 0 ready", 0));
    resize(&mut world, "/spec", cpu(2));
    settle(&mut world);
    assert_eq!((state(&world, "a").as_str(), world.quotas["a"]), ("running 1 ready", Some(200_000)));
}

#[test]
fn resizes_running_init_container() {
    let mut spec = spec(&[container("a")]);
    spec["initContainers"] = json!([container("init")]);
    let mut world = World::new(spec, |_, _| Behavior::Serve);
    for limit in [1, 2] {
        resize(&mut world, "/spec/initContainers/0", cpu(limit));
        settle(&mut world);
        assert_eq!(
            (state(&world, "init").as_str(), world.quotas["init"]),
            ("running 0 unready", Some(limit * 100_000))
        );
        assert_eq!(world.status()["initContainerStatuses"][0]["resources"], cpu(limit));
    }
}

#[test]
fn failed_resize_keeps_limits_and_is_retried() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Serve);
    resize(&mut world, "/spec/containers/0", cpu(2));
    settle(&mut world);
    world.broken.insert("ResizeContainer");
    resize(&mut world, "/spec/containers/0", cpu(1));
    world.run_to(20);
    assert!(is_resizing(&world) && (2..=5).contains(&count_events(&world, "ResizeError")), "{:#?}", world.events);
    assert_eq!(
        (&world.status()["containerStatuses"][0]["resources"], &world.status()["resources"]),
        (&cpu(2), &cpu(2))
    );
    assert_eq!(world.pod_quota, Some(200_000));
    world.broken.clear();
    world.run_to(40);
    assert_eq!((is_resizing(&world), world.pod_quota), (false, Some(100_000)));
}
