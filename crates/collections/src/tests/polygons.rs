//! Tests `GEOSEARCH BYPOLYGON`.

use super::*;
use KeyCommand::{GeoAdd, GeoSearch, GeoSearchScored};

const FEW: &str = "-ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
const SYNTAX: &str = "-ERR syntax error";

#[test]
fn polygons_find_what_valkey_finds() {
    let places = "13.361389 38.115556 Palermo 15.087269 37.502669 Catania \
        12.758489 38.788135 west 17.241510 38.788135 east";
    Bench::new(ValueType::SortedSet).replies(&[
        (GeoSearch, "BYPOLYGON 3 12 37 16 37 14 40", "*0"),
        (GeoAdd, places, ":4"),
        (
            GeoSearch,
            "BYPOLYGON 3 12 37 16 37 14 40 WITHDIST ASC",
            "*2 *2 Palermo 57112.6019 *2 Catania 111096.0599",
        ),
        (GeoSearch, "bypolygon 4 12 37 18 37 18 39 12 39 DESC", "*4 west east Palermo Catania"),
        // A repeated vertex moves the centre.
        (
            GeoSearch,
            "COUNT 1 WITHDIST BYPOLYGON 5 12 37 18 37 18 39 12 39 12 37",
            "*1 *2 Catania 71521.3221",
        ),
        // A notch from the south leaves Catania out.
        (GeoSearch, "BYPOLYGON 5 12 37 15 38 18 37 18 39 12 39 DESC", "*3 west east Palermo"),
        (
            GeoSearchScored,
            "BYPOLYGON 3 12 37 16 37 14 40 COUNT 1",
            "*1 *2 Palermo ,3479099956230698",
        ),
    ]);
}

#[test]
fn wrong_polygons_are_refused() {
    let many = format!("BYPOLYGON 4097{}", " 1 1".repeat(4097));
    Bench::new(ValueType::SortedSet).replies(&[
        (GeoSearch, "BYPOLYGON 2 12 37 18 37", FEW),
        (GeoSearch, "BYPOLYGON -1 12 37 18 37 1 1", FEW),
        (GeoSearch, "BYPOLYGON 4 12 37 18 37 1 1", FEW),
        (GeoSearch, "BYPOLYGON 99999999999 1 1", "-ERR invalid number of vertices"),
        (GeoSearch, "BYPOLYGON 3 12 37 18 37 1 x", "-ERR value is not a valid float"),
        (GeoSearch, "BYPOLYGON 3 12 37 18 37 1 89", "-ERR invalid longitude,latitude pair"),
        (GeoSearch, "BYPOLYGON 3", SYNTAX),
        (GeoSearch, "FROMLONLAT 1 1 BYPOLYGON 3 12 37 18 37 1 1", SYNTAX),
        (GeoSearch, "BYPOLYGON 3 12 37 18 37 1 1 FROMMEMBER a", SYNTAX),
        (GeoSearch, "BYPOLYGON 3 12 37 18 37 1 1 BYRADIUS 1 m", SYNTAX),
        (KeyCommand::GeoRadius, "1 1 1 m BYPOLYGON 3 12 37 18 37 1 1", SYNTAX),
        (GeoSearch, &many, "-ERR a polygon has at most 4096 vertices"),
    ]);
}

#[test]
fn the_edges_of_a_polygon_count_towards_a_slice() {
    let mut bench = Bench::new(ValueType::SortedSet);
    for place in 0..1000 {
        let (east, north) =
            (f64::from(place % 40) / 20.0 - 1.0, f64::from(place / 40) / 13.0 - 1.0);
        bench.ask(GeoAdd, &format!("{east} {north} {place}"));
    }
    let vertex = |number| {
        let (north, east) = (f64::from(number) / 4096.0 * std::f64::consts::TAU).sin_cos();
        format!(" {east} {north}")
    };
    let circle = format!("BYPOLYGON 4096{}", (0..4096).map(vertex).collect::<String>());
    let sliced = bench.ask(GeoSearch, &format!("{circle} COUNT 20 DESC"));
    assert!(sliced.starts_with("*20 ") && bench.slices >= 12, "{} slices", bench.slices);
    let all = bench.ask(GeoSearch, &circle);
    bench.pace = Pace::Whole;
    assert_eq!(bench.ask(GeoSearch, &format!("{circle} COUNT 20 DESC")), sliced);
    assert_eq!(bench.ask(GeoSearch, &circle), all);
}
