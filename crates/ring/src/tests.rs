use ringlane_seeded::prelude::*;

use super::*;

fn equal_nodes(names: impl Fn(usize) -> String, count: usize) -> Vec<RingNode> {
    (1..=count).map(|n| RingNode::new(names(n), 1)).collect()
}

fn ring_of(replicas: u8, nodes: Vec<RingNode>) -> Ring {
    Ring::new(1, RingParameters { replicas, ..Default::default() }, nodes).unwrap()
}

/// The busiest node's share of the circle over the fair one.
fn busiest(ring: &Ring) -> f64 {
    let most = *ring.shares().iter().max().unwrap() as f64;
    most * ring.nodes().len() as f64 / (1u64 << 32) as f64
}

#[test]
fn placement_equals_the_published_vectors() {
    let text = include_str!("../../../docs/ring-vectors.txt");
    let hash_named = |name: &str| {
        RingHash::NAMES.iter().find(|(known, _)| *known == name).expect("a known hash").1
    };
    let key = |hex: &str| -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|i| u8::from_str_radix(&hex[i..i + 2], 16).unwrap()).collect()
    };
    let point = |hex: &str| Point(u32::from_str_radix(hex, 16).unwrap());
    let mut rings: Vec<(&str, Ring)> = Vec::new();
    let mut checked = 0;
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let words: Vec<&str> = line.split(' ').collect();
        let ring = |name: &str| &rings.iter().find(|(known, _)| *known == name).unwrap().1;
        let names = |ring: &Ring, list: &[NodeIndex]| -> Vec<String> {
            list.iter().map(|n| ring.nodes()[n.0 as usize].id.to_string()).collect()
        };
        match words[..] {
            ["place", hash, hex, at] => {
                assert_eq!(hash_named(hash).point_of(&key(hex)), point(at), "{line}")
            }
            ["point", hash, node, number, at] => {
                let number = number.parse().unwrap();
                assert_eq!(hash_named(hash).node_point(node, number), point(at), "{line}")
            }
            ["ring", name, hash, points, replicas, ..] => {
                let nodes = words[5..].iter().map(|node| {
                    let (id, weight) = node.split_once('=').unwrap();
                    RingNode::new(id, weight.parse().unwrap())
                });
                let parameters = RingParameters {
                    hash: hash_named(hash),
                    points_per_weight: points.parse().unwrap(),
                    replicas: replicas.parse().unwrap(),
                };
                rings.push((name, Ring::new(1, parameters, nodes).unwrap()));
            }
            ["share", name, node, length] => {
                let ring = ring(name);
                let index = ring.index_of(node).unwrap().0 as usize;
                assert_eq!(ring.shares()[index], length.parse::<u64>().unwrap(), "{line}");
            }
            ["list", name, hex, ..] => {
                let ring = ring(name);
                let list = ring.replicas(ring.point_of(&key(hex)));
                assert_eq!(names(ring, &list), &words[3..], "{line}");
                assert_eq!(ring.owner(ring.point_of(&key(hex))), list[0], "{line}");
            }
            ["at", name, at, ..] => {
                let ring = ring(name);
                assert_eq!(names(ring, &ring.replicas(point(at))), &words[3..], "{line}");
                let walked: Vec<_> = ring.walk(point(at)).take(words.len() - 3).collect();
                assert_eq!(names(ring, &walked), &words[3..], "{line}");
            }
            _ => panic!("not a vector: {line}"),
        }
        checked += 1;
    }
    assert!(checked > 300, "only {checked} vectors");
}

#[test]
fn busiest_of_ten_nodes_stays_near_its_fair_share() {
    // With 150 points a node's share has a standard deviation of about 1/sqrt(150) = 8 % of fair,
    // so the busiest of ten lies near 1.12, and which side of 1.15 it falls on depends on the
    // names. docs/capacity.md states the median.
    for (count, below) in [(3, 1.03), (10, 1.15), (100, 1.19)] {
        let ring = ring_of(1, equal_nodes(|n| format!("node-{n}"), count));
        assert!(busiest(&ring) < below, "{count} nodes: {}", busiest(&ring));
    }
    let mut shares: Vec<f64> = (0..300)
        .map(|set| busiest(&ring_of(1, equal_nodes(|n| format!("s{set}-{}", n - 1), 10))))
        .collect();
    shares.sort_by(f64::total_cmp);
    assert!((1.11..1.14).contains(&shares[150]), "median {}", shares[150]);
    assert!(shares[270] < 1.20, "nine in ten below {}", shares[270]);
    let fair_enough = shares.iter().filter(|share| **share < 1.15).count();
    assert!((200..250).contains(&fair_enough), "{fair_enough} of 300 sets below 1.15");
}

#[test]
fn weight_multiplies_the_share() {
    let mut nodes = equal_nodes(|n| format!("node-{n}"), 10);
    nodes[4].weight = 4;
    let ring = ring_of(1, nodes);
    let heavy = ring.index_of("node-5").unwrap().0 as usize;
    let share = ring.shares()[heavy] as f64 / (1u64 << 32) as f64;
    assert!((share / (4.0 / 13.0) - 1.0).abs() < 0.1, "{share}");
}

#[test]
fn a_join_moves_its_own_share_and_nothing_between_old_nodes() {
    for count in [3, 10, 100] {
        let before = ring_of(3, equal_nodes(|n| format!("node-{n}"), count));
        let after = ring_of(3, equal_nodes(|n| format!("node-{n}"), count + 1));
        let joined = format!("node-{}", count + 1);
        let id = |ring: &Ring, node: NodeIndex| ring.nodes()[node.0 as usize].id.clone();
        let keys = 40_000;
        let mut moved = 0;
        for n in 0..keys {
            let point = before.point_of(format!("key-{n}").as_bytes());
            let (old, new) = (id(&before, before.owner(point)), id(&after, after.owner(point)));
            if old != new {
                assert_eq!(*new, *joined, "a key moved between old nodes");
                moved += 1;
            }
            // Of the replicas too, only such leave that the newcomer pushed out.
            let old: Vec<_> = before.replicas(point).iter().map(|&n| id(&before, n)).collect();
            let new: Vec<_> = after.replicas(point).iter().map(|&n| id(&after, n)).collect();
            let stayed: Vec<_> = new.iter().filter(|n| ***n != *joined).cloned().collect();
            assert_eq!(stayed[..], old[..stayed.len()]);
        }
        let fair = 1.0 / (count + 1) as f64;
        let moved = moved as f64 / keys as f64;
        assert!((moved / fair - 1.0).abs() < 0.2, "{count} nodes: moved {moved}, fair {fair}");
    }
}

#[test]
fn slots_are_owned_whole_and_by_fair_shares() {
    for (count, below) in [(3, 1.1), (10, 1.2), (100, 1.6)] {
        let parameters = RingParameters { hash: RingHash::Slots, ..Default::default() };
        let ring = Ring::new(1, parameters, equal_nodes(|n| format!("node-{n}"), count)).unwrap();
        let mut owned = vec![0; count];
        (0..SLOTS).for_each(|slot| owned[ring.owner(slot_point(slot)).0 as usize] += 1);
        let shares: Vec<u64> = ring.shares().iter().map(|share| share >> 18).collect();
        assert_eq!(owned, shares, "a share of the circle is one of the slots");
        assert!(busiest(&ring) < below, "{count} nodes: {}", busiest(&ring));
        let key = b"{user:7}:cart";
        assert_eq!(ring.point_of(key), slot_point(slot_of(b"user:7")));
    }
}

#[test]
fn a_bad_set_of_nodes_is_refused_by_name() {
    let node = |id: &str, weight| RingNode::new(id, weight);
    let error = |nodes: Vec<RingNode>| Ring::new(1, RingParameters::default(), nodes).unwrap_err();
    assert_eq!(error(vec![]), RingError::Empty);
    assert_eq!(error(vec![node("a", 1), node("a", 2)]), RingError::Duplicate("a".into()));
    assert_eq!(error(vec![node("", 1)]), RingError::Id("".into()));
    assert_eq!(error(vec![node("a", 0), node("b", 0)]), RingError::Empty);
    assert_eq!(error(vec![node("a", WEIGHT_MAX + 1)]), RingError::Weight("a".into()));
    let many = (0..=NODES_MAX).map(|n| node(&format!("n{n}"), 1)).collect();
    assert_eq!(error(many), RingError::TooLarge);
    let none = RingParameters { replicas: 0, ..Default::default() };
    assert_eq!(Ring::new(1, none, vec![node("a", 1)]).unwrap_err(), RingError::Parameters);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Tables and shortcuts change nothing: every lookup equals the rule applied point by point.
    #[test]
    fn lookup_equals_the_rule(
        first in 1u32..4,
        weights in prop::collection::vec(0u32..4, 0..12),
        points_per_weight in 1u32..40,
        replicas in 1u8..=8,
        places in prop::collection::vec(any::<u32>(), 50),
        hash in 0..RingHash::NAMES.len(),
    ) {
        let (_, hash) = RingHash::NAMES[hash];
        let nodes: Vec<RingNode> = std::iter::once(first)
            .chain(weights)
            .enumerate()
            .map(|(n, weight)| RingNode::new(format!("node-{n}"), weight))
            .collect();
        let mut points: Vec<(Point, &str)> = nodes
            .iter()
            .flat_map(|node| {
                (0..node.weight * points_per_weight).map(|i| (hash.node_point(&node.id, i), &*node.id))
            })
            .collect();
        points.sort();
        let parameters = RingParameters { hash, points_per_weight, replicas };
        let ring = Ring::new(7, parameters, nodes.clone()).unwrap();
        let edges = points.iter().flat_map(|(p, _)| {
            [p.0.wrapping_sub(1), p.0, p.0.wrapping_add(1)]
        });
        for point in places.into_iter().chain(edges).map(Point) {
            // All places of a slot are as its first one.
            let placed = if hash == RingHash::Slots { Point(point.0 >> 18 << 18) } else { point };
            let (behind, ahead): (Vec<_>, Vec<_>) = points.iter().partition(|p| p.0 < placed);
            let mut expected: Vec<&str> = Vec::new();
            for &(_, id) in ahead.into_iter().chain(behind) {
                if !expected.contains(&id) {
                    expected.push(id);
                }
            }
            let id = |node: NodeIndex| &*ring.nodes()[node.0 as usize].id;
            let walked: Vec<&str> = ring.walk(point).map(id).collect();
            prop_assert_eq!(&walked, &expected);
            expected.truncate(replicas as usize);
            let list: Vec<&str> = ring.replicas(point).iter().map(|&n| id(n)).collect();
            prop_assert_eq!(&list, &expected);
            prop_assert_eq!(id(ring.owner(point)), expected[0]);
        }
        prop_assert_eq!(ring.shares().iter().sum::<u64>(), 1 << 32);
        // The order in which nodes are named does not matter.
        let mirrored = Ring::new(7, parameters, nodes.into_iter().rev()).unwrap();
        prop_assert_eq!(&mirrored.rows, &ring.rows);
    }
}

/// Nodes `n0`, `n1` and so on in zones of one letter each; `-` is none.
fn zoned(zones: &str) -> Vec<RingNode> {
    let node = |(number, zone): (usize, char)| RingNode {
        zone: zone.to_string().replace('-', "").into(),
        ..RingNode::new(format!("n{number}"), 1)
    };
    zones.chars().enumerate().map(node).collect()
}

#[test]
fn no_zone_has_a_second_replica_before_each_has_one() {
    for (zones, replicas, expected) in [
        ("aaabbbc", 3, &["abc"][..]),
        ("aaaab", 3, &["aab"]),
        ("aaabbb", 3, &["aab", "abb"]),
        ("aaabbbc", 5, &["aabbc"]),
        ("aa--", 3, &["--a"]),
    ] {
        let (ring, plain) = (ring_of(replicas, zoned(zones)), zoned(&"-".repeat(zones.len())));
        let plain = ring_of(replicas, plain);
        for row in 0..ring.point_count() {
            let point = ring.point(row).0;
            let zone = |node: &NodeIndex| zones.as_bytes()[usize::from(node.0)];
            let mut found: Vec<u8> = ring.replicas(point).iter().map(zone).collect();
            found.sort_unstable();
            assert!(expected.contains(&str::from_utf8(&found).unwrap()), "{zones}: {found:?}");
            assert_eq!(ring.owner(point), plain.owner(point), "clients need not know zones");
            let walked: Vec<_> = ring.walk(point).collect();
            assert!(walked.len() == zones.len() && walked.starts_with(&ring.replicas(point)));
        }
    }
}

#[test]
fn a_promoted_node_owns_all_that_it_keeps_and_no_key_moves() {
    let mut nodes = zoned("-----");
    let before = ring_of(3, nodes.clone());
    nodes[2].rank = 1;
    let after = ring_of(3, nodes);
    for row in 0..after.point_count() {
        let point = after.point(row).0;
        let mut expected = before.replicas(point).to_vec();
        expected.sort_by_key(|node| *node != NodeIndex(2));
        assert_eq!((&after.replicas(point)[..], after.walk(point).count()), (&expected[..], 5));
    }
    assert_eq!(after.shares(), before.shares());
}
