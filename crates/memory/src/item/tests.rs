use super::*;

#[test]
fn every_combination_of_extensions_reads_back() {
    let long = [7; 300];
    for bits in 0..64 {
        let database = Database::from_bits(if bits & 16 != 0 { 9 } else { 0 });
        let key = Key { database, bytes: if bits & 32 != 0 { &long } else { b"short" } };
        let shape = Shape {
            key_bytes: key.len(),
            value_bytes: if bits & 4 != 0 { 5000 } else { 32 },
            extensions: bits & 3 | extended_mark(database, key.len()),
            chained: bits & 8 != 0,
        };
        let mut bytes = vec![0xaa; 8192];
        let memory = Memory::from_mut(&mut bytes);
        let item = ItemRef(3);
        let (key_len, key_at) = (shape.key_len(), offset(item) + shape.key_offset());
        shape.write(memory, item, 77, 9, key_len, STALE | WON, 13, 0xdead, 42, 7);
        if shape.has(EXTENDED) {
            write_extended(memory, key_at, key);
        }
        memory[key_at..key_at + key.len()].copy_from_slice(&key);
        let head = Head::read(memory, item);
        assert_eq!((head.version, head.accessed), (77, 9));
        assert_eq!(head.epoch(), 13);
        set_epoch(memory, item, 6);
        assert_eq!(Head::read(memory, item).epoch(), 6);
        assert!(head.has(STALE) && head.has(WON) && !head.has(FETCHED));
        assert_eq!(head.flags(memory), if shape.has(HAS_FLAGS) { 0xdead } else { 0 });
        if shape.has(HAS_TTL) {
            assert_eq!(head.deadline_code(memory), 42);
            assert_eq!((previous(memory, item), next(memory, item)), (0, 0));
        }
        if shape.large() {
            assert_eq!(head.chain(memory), Some(7));
        }
        assert_eq!(head.full_key(memory), key);
        assert_eq!(Shape { chained: shape.chained, ..head.shape(memory) }, shape);
        assert!(kind(memory, item) == Kind::Item && head.is_item());
        assert_eq!(head.has_short_key(memory, b"short"), bits & 32 == 0);
        assert!(!head.has_short_key(memory, &long[..253]));
    }
}

#[test]
fn the_header_of_a_small_item_is_sixteen_bytes_and_twenty_eight_with_a_ttl() {
    let shape = Shape { key_bytes: 20, value_bytes: 32, extensions: 0, chained: false };
    assert_eq!(shape.item_bytes(), 20 + 32 + 16);
    assert_eq!(shape.with_ttl().item_bytes(), 20 + 32 + 28);
    assert_eq!(Shape { extensions: EXTENDED, ..shape }.item_bytes(), 20 + 32 + 20);
}
