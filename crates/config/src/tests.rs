use super::*;

fn complaint(config: Config) -> String {
    config.check().expect_err("must be refused").to_string()
}

#[test]
fn the_defaults_and_the_tiny_configuration_are_valid() {
    assert_eq!(Config::default().check(), Ok(()));
    assert_eq!(Config::tiny().check(), Ok(()));
}

#[test]
fn a_refusal_names_the_value_and_the_fix() {
    let text = complaint(Config { item_bytes_max: 512, ..Config::default() });
    assert!(text.contains("512B") && text.contains("1KiB"), "{text}");
    let text = complaint(Config { memory_bytes: 5 * MIB, cpus: vec![0; 3], ..Config::tiny() });
    assert!(text.contains("5MiB") && text.contains("6MiB"), "{text}");
    let text = complaint(Config { memory_bytes: 100 * GIB, ..Config::default() });
    assert!(text.contains("100GiB") && text.contains("32GiB"), "{text}");
}

#[test]
fn an_item_may_take_half_of_the_memory_that_a_core_can_get() {
    let config = Config { memory_bytes: 8 * MIB, item_bytes_max: 2 << 20, ..Config::default() };
    assert_eq!(Config { cpus: vec![0, 1, 2], ..config.clone() }.check(), Ok(()));
    let text = complaint(Config { item_bytes_max: 5 << 20, ..config.clone() });
    assert!(text.contains("5MiB") && text.contains("10MiB"), "{text}");
    let config = Config { lock_memory: true, ..config };
    let two_cores = Config { cpus: vec![0, 1], ..config.clone() };
    assert_eq!(two_cores.check(), Ok(()));
    let text = complaint(Config { cpus: vec![0, 1, 2], ..config });
    assert!(text.contains("2MiB") && text.contains("12MiB"), "{text}");
}

#[test]
fn shard_ports_must_fit_and_leave_the_main_port_alone() {
    let cores =
        |base| Config { cpus: vec![0, 1, 2, 3], shard_ports: Some(base), ..Config::default() };
    assert_eq!(cores(12000).check(), Ok(()));
    assert_eq!(cores(65532).check(), Ok(()));
    assert!(complaint(cores(65533)).contains("65536"));
    assert!(complaint(cores(11210)).contains("11211"));
    assert_eq!(cores(12000).shard_port(3), Some(12003));
}

#[test]
fn the_admin_address_must_not_be_one_of_the_clients() {
    let admin = |address: &str| Config {
        admin: Some(address.parse().expect("an address")),
        shard_ports: Some(12000),
        ..Config::default()
    };
    assert_eq!(admin("127.0.0.1:9000").check(), Ok(()));
    assert_eq!(admin("127.0.0.2:11211").check(), Ok(()));
    for taken in ["127.0.0.1:11211", "0.0.0.0:11211", "127.0.0.1:12000"] {
        assert!(complaint(admin(taken)).contains(taken), "{taken}");
    }
}

#[test]
fn something_must_be_listened_on() {
    let deaf = Config { listen: vec![], ..Config::default() };
    assert!(complaint(deaf.clone()).contains("nothing to listen on"));
    let unix_socket = Some(UnixSocket { path: "/tmp/r".into(), mode: 0o700 });
    assert_eq!(Config { unix_socket, ..deaf }.check(), Ok(()));
}

#[test]
fn mesh_rings_stay_below_their_total_until_they_reach_the_least_size() {
    assert_eq!(Queues::for_cores(1).mesh_ring_bytes, 256 << 10);
    for cores in [2usize, 16, 17, 32, 45] {
        let ring = Queues::for_cores(cores).mesh_ring_bytes as u64;
        assert!(ring * (cores * (cores - 1)) as u64 <= 64 * MIB, "{cores} cores: {ring}");
        assert_eq!(Queues::for_cores(cores).check(), Ok(()));
    }
    assert_eq!(Queues::for_cores(CORES_MAX).mesh_ring_bytes, 32 << 10);
}

#[test]
fn names_stand_in_the_order_of_the_variants() {
    assert!(LogLevel::NAMES.iter().all(|&(name, level)| level.name() == name));
    assert!(Eviction::NAMES.iter().all(|&(name, policy)| policy.name() == name));
}
