//! Compares the geo commands with a real redis-server.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::templates;

use crate::testing::{CommandTester, compare_random, compare_script};

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn random_geo_commands_are_answered_as_redis_answers_them() {
    const DUMPS: &[&str] = &[
        "ZRANGE g0 0 -1 WITHSCORES",
        "ZRANGE g1 0 -1 WITHSCORES",
        "ZRANGE g2 0 -1 WITHSCORES",
        "ZRANGE g3 0 -1 WITHSCORES",
    ];
    compare_random(templates::GEO_POSITIONS, DUMPS, 0..4, 4000);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn mistakes_are_refused_in_redis_words_and_order() {
    compare_script(
        "
        RPUSH l a
        GEOADD p 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
        GEOADD p 13.361389 38.115556 Palermo
        GEOADD p CH 13.361389 38.2 Palermo 1 1 new
        GEOADD p NX 1 1 Palermo
        GEOADD p XX 1 1 other
        GEOADD p XX CH 2 2 new
        GEOADD p NX XX 1 1 a
        GEOADD p NX CH XX
        GEOADD p CH CH CH
        GEOADD p 1 1
        GEOADD p 1 1 a 2
        GEOADD p GT 1 1 a
        GEOADD p x 1 a
        GEOADD p 1 x a
        GEOADD p 181 1 a
        GEOADD p 1 85.06 a
        GEOADD p -180.1 -inf a
        GEOADD p 1 1 ok 1 100 bad
        GEOADD l 181 1 a
        GEOADD l 1 1 a
        GEOADD missing XX 1 1 a
        GEOADD p 1 1 twice 2 2 twice
        ZRANGE p 0 -1 WITHSCORES
        GEOPOS p Palermo none Catania
        GEOPOS p
        GEOPOS missing a b
        GEOPOS missing
        GEOPOS l a
        GEOHASH p Palermo none Catania
        GEOHASH p
        GEOHASH missing a
        GEOHASH l a
        GEODIST p Palermo Catania
        GEODIST p Palermo Catania km
        GEODIST p Palermo Catania MI
        GEODIST p Palermo Catania ft
        GEODIST p Palermo Catania yards
        GEODIST p Palermo Catania km km
        GEODIST p Palermo none
        GEODIST p Palermo Palermo
        GEODIST missing a b
        GEODIST missing a b yards
        GEODIST l a b
        GEOSEARCH p FROMLONLAT 15 37 BYRADIUS 200 km ASC WITHCOORD WITHDIST WITHHASH
        GEOSEARCH p FROMLONLAT 15 37 BYRADIUS 200 km DESC WITHHASH
        GEOSEARCH p FROMLONLAT 15 37 BYBOX 400 400 km ASC WITHDIST
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 0 m WITHDIST
        GEOSEARCH p FROMMEMBER Palermo BYBOX 0 0 m
        GEOSEARCH p FROMMEMBER none BYRADIUS 1 km
        GEOSEARCH missing FROMMEMBER none BYRADIUS 1 km
        GEOSEARCH missing FROMMEMBER none BYRADIUS 1 yard
        GEOSEARCH missing FROMMEMBER none FROMLONLAT 1 1 BYRADIUS 1 km
        GEOSEARCH p FROMLONLAT 1 1 FROMMEMBER Palermo BYRADIUS 1 km
        GEOSEARCH p FROMMEMBER Palermo FROMMEMBER Catania BYRADIUS 1 km
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1 km BYBOX 1 1 km
        GEOSEARCH p FROMMEMBER Palermo BYBOX 1 1 km BYRADIUS 1 km
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1 km BYRADIUS 1000 km
        GEOSEARCH p FROMMEMBER Palermo ASC DESC ASC
        geosearch p FROMMEMBER Palermo ASC DESC ASC
        GEOSEARCH p BYRADIUS 1 km ASC DESC
        GeoSearch p ASC DESC ASC DESC ASC
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS -1 km
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS x km
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1 x
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS inf m
        GEOSEARCH p FROMMEMBER Palermo BYBOX x 1 km
        GEOSEARCH p FROMMEMBER Palermo BYBOX 1 x km
        GEOSEARCH p FROMMEMBER Palermo BYBOX 1 -1 km
        GEOSEARCH p FROMMEMBER Palermo BYBOX 1 1 x
        GEOSEARCH p FROMMEMBER Palermo BYBOX 1 km
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km COUNT 0
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km COUNT -1
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km COUNT x
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km COUNT
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km ANY
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km ANY COUNT 1
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km COUNT 1 DESC
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km STORE d
        GEOSEARCH p FROMMEMBER Palermo BYRADIUS 1000 km STOREDIST
        GEOSEARCH l FROMMEMBER Palermo BYRADIUS x km
        GEOSEARCHSTORE d p FROMMEMBER Palermo BYRADIUS 1000 km
        ZRANGE d 0 -1 WITHSCORES
        GEOSEARCHSTORE d p FROMMEMBER Palermo BYRADIUS 1000 km STOREDIST COUNT 1 DESC
        ZRANGE d 0 -1 WITHSCORES
        GEOSEARCHSTORE d p FROMMEMBER Palermo BYRADIUS 1000 km WITHDIST
        GEOSEARCHSTORE d p FROMMEMBER Palermo BYRADIUS 1000 km STORE x
        GEOSEARCHSTORE d p ASC DESC ASC DESC ASC
        GEOSEARCHSTORE d p FROMLONLAT 100 1 BYRADIUS 1 km
        EXISTS d
        GEOSEARCHSTORE l missing FROMLONLAT 100 1 BYRADIUS 1 km
        EXISTS l
        RPUSH l a
        GEOSEARCHSTORE p p FROMMEMBER Palermo BYRADIUS 1000 km
        GEORADIUS p 15 37 200 km WITHDIST WITHCOORD
        GEORADIUS p 15 37 200 km FROMMEMBER Palermo
        GEORADIUS p 15 37 200 km STORE d STOREDIST e
        ZRANGE e 0 -1 WITHSCORES
        EXISTS d
        GEORADIUS p 15 37 200 km STOREDIST e STORE d
        ZRANGE d 0 -1 WITHSCORES
        GEORADIUS p 15 37 200 km STORE STORE STORE d STORE f
        ZRANGE f 0 -1
        GEORADIUS p 15 37 200 km STORE
        GEORADIUS p 15 37 200 km STORE d WITHDIST
        GEORADIUS p 15 37 x km
        GEORADIUS p 15 371 1 km
        GEORADIUS missing 15 371 1 km
        GEORADIUS missing 15 37 1 km
        GEORADIUS missing 15 37 1 km STORE d
        EXISTS d
        GEORADIUS l 15 37 1 km
        GEORADIUS_RO p 15 37 200 km STORE d
        GEORADIUS_RO p 15 37 200 km ASC
        GEORADIUSBYMEMBER p Palermo 1000 km DESC WITHDIST
        GEORADIUSBYMEMBER p none 1000 km
        GEORADIUSBYMEMBER p Palermo x km
        GEORADIUSBYMEMBER missing Palermo x yards
        GEORADIUSBYMEMBER missing Palermo x yards NOPE
        GEORADIUSBYMEMBER missing Palermo x yards STORE e
        EXISTS e
        GEORADIUSBYMEMBER_RO p Palermo 1000 km STOREDIST d
        GEORADIUSBYMEMBER_RO p Palermo 1000 km COUNT 1
        ",
    );
}

/// Tests the date line, the poles, areas as large as the earth, and scores that ZADD has stored.
#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn poles_and_date_line_are_treated_as_in_redis() {
    compare_script(
        "
        GEOADD p 180 85.05112878 ne -180 -85.05112878 sw 180 -85.05112878 se -180 85.05112878 nw 0 0 middle
        GEOADD p 179.999 10 east -179.999 10.1 west 0.0001 84.9 north 90 84.8 north2 33 -84 south
        ZRANGE p 0 -1 WITHSCORES
        GEOPOS p ne sw se nw middle
        GEOHASH p ne sw se nw middle
        GEODIST p ne sw
        GEODIST p east west km
        GEOSEARCH p FROMMEMBER ne BYRADIUS 100 km
        GEOSEARCH p FROMMEMBER sw BYRADIUS 100 km
        GEOSEARCH p FROMMEMBER east BYRADIUS 100 km
        GEOSEARCH p FROMMEMBER west BYRADIUS 1000 km
        GEOSEARCH p FROMMEMBER north BYRADIUS 1000 km
        GEOSEARCH p FROMMEMBER north BYRADIUS 2500 km WITHDIST
        GEOSEARCH p FROMMEMBER north2 BYBOX 1500 1500 km
        GEOSEARCH p FROMMEMBER south BYBOX 3000 1000 km
        GEOSEARCH p FROMMEMBER middle BYRADIUS 5000 km
        GEOSEARCH p FROMMEMBER middle BYRADIUS 10000 km
        GEOSEARCH p FROMMEMBER middle BYRADIUS 30000 km
        GEOSEARCH p FROMMEMBER middle BYBOX 40000 40000 km
        GEOSEARCH p FROMLONLAT 180 85.05112878 BYRADIUS 9000 km
        GEOSEARCH p FROMLONLAT -180 -85.05112878 BYRADIUS 9000 km
        ZADD s 1 one 2.5 half -7 below 1e20 large inf infinite -inf lowest 18446744073709549568 last 9007199254740993 beyond
        GEOPOS s one half below large infinite lowest last beyond
        GEOHASH s one half below large infinite lowest last beyond
        GEODIST s one below
        GEOSEARCH s FROMMEMBER one BYRADIUS 100 km WITHHASH WITHDIST
        ",
    );
}

#[test]
fn a_polygon_finds_the_members_within_it() {
    CommandTester::new(Protocol::Resp2).run_dialogue(
        "
        GEOADD g 1 1 a 2 2 b 4 4 c 10 10 d => 4
        GEOSEARCH g BYPOLYGON 3 0 0 5 0 0 5 ASC WITHDIST => [[b 52215.9234] [a 105054.1987]]
        GEOSEARCHSTORE d g BYPOLYGON 4 3 3 11 3 11 11 3 11 => 2
        ZRANGE d 0 -1 => [c d]
        GEOSEARCH g BYPOLYGON 4 0 0 5 0 0 5 => ERR GEOSEARCH BYPOLYGON must have at least 3 vertices
        GEOSEARCH g BYPOLYGON x 0 0 5 0 0 5 => ERR invalid number of vertices
        GEOSEARCH g FROMMEMBER a BYPOLYGON 3 0 0 5 0 0 5 => ERR syntax error
        GEOSEARCH g BYPOLYGON 3 0 0 5 0 0 5 BYRADIUS 1 m => ERR syntax error
        ",
    );
}

#[test]
fn a_polygon_with_too_many_vertices_for_its_members_is_refused() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    let members: Vec<String> = (0..9000).map(|number| format!("1 1 m{number}")).collect();
    tester.run(&format!("GEOADD g {}", members.join(" ")));
    let search = |vertices: &str| format!("GEOSEARCH g BYPOLYGON 131072 {}", vertices.repeat(1 << 15));
    let refusal = tester.run(&search("0 0 0 2 2 2 2 0 ")).to_short_text();
    assert!(refusal.starts_with("ERR more than 8192 members are near this polygon"), "{refusal}");
    assert_eq!(tester.run(&search("2 2 2 4 4 4 4 2 ")).to_short_text(), "[]");
}

#[test]
fn a_search_that_finds_nothing_logs_nothing() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run("GEOADD p 1 1 a");
    tester.assert_logs_nothing(&[
        "GEOADD p 1 1 a",
        "GEOADD p NX 5 5 a",
        "GEOSEARCHSTORE d p FROMLONLAT 50 50 BYRADIUS 1 km",
        "GEORADIUS p 50 50 1 km STORE d",
    ]);
}
