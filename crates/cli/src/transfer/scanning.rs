//! Import source for running servers that speak the Redis protocol; the keys are found with SCAN.

use std::io;

use super::peer::{items, open, scan};
use super::survey::{Survey, missing_shards, select};
use super::tally::GapKind;
use super::{Fate, Transfer, database, unreadable};
use crate::client::Port;
use ringlane_config::values::printable;
use ringlane_types::key::KeyBuf;

/// Reads the servers of one source.
pub(super) fn read_all(ports: &[Port<'_>], transfer: &mut Transfer<'_>) -> Result<(), String> {
    let surveys = ports.iter().map(|port| Survey::of(*port).map_err(|it| unreadable(*port, &it)));
    let surveys = surveys.collect::<Result<Vec<_>, _>>()?;
    let gaps = surveys.iter().flat_map(|it| it.gaps.clone());
    gaps.for_each(|gap| transfer.tally.count_gap(GapKind::Hidden, gap));
    // One command for each shard is a valid way to copy a cluster.
    let doubts = surveys.iter().flat_map(|it| it.doubts.clone()).chain(missing_shards(&surveys));
    doubts.for_each(|doubt| transfer.tally.count_gap(GapKind::Tolerable, doubt));
    transfer.expected += surveys.iter().flat_map(|it| it.databases.values()).sum::<u64>();
    ports.iter().zip(&surveys).try_for_each(|(port, survey)| read(*port, survey, transfer))?;
    for (port, survey) in ports.iter().zip(&surveys) {
        let gap = survey.later_gap(*port).map_err(|error| unreadable(*port, &error))?;
        gap.into_iter().for_each(|gap| transfer.tally.count_gap(GapKind::Hidden, gap));
    }
    Ok(())
}

fn read(port: Port<'_>, survey: &Survey, transfer: &mut Transfer<'_>) -> Result<(), String> {
    let failed = |error| unreadable(port, &error);
    if let Some(doubt) = survey.weak_listing(port) {
        transfer.tally.count_gap(GapKind::Tolerable, doubt);
    }
    // No general command shows whether they have any, so it is no gap.
    let modules = printable(&Vec::from_iter(survey.modules()).join(", "));
    if !modules.is_empty() {
        eprintln!(
            "warning: {port} has modules ({modules}), whose indexes and other data are left out"
        );
    }
    match open(port).and_then(|mut wire| survey.libraries(&mut wire)).map_err(failed)? {
        Ok(codes) => codes.iter().try_for_each(|code| transfer.deliver_library(code))?,
        Err(why) => transfer.tally.count_library("*", Fate::LeftOut(why)),
    }
    for &number in survey.databases.keys() {
        let mut wire = open(port).map_err(failed)?;
        select(&mut wire, number).and_then(|it| it.map_err(io::Error::other)).map_err(failed)?;
        let mut cursor = b"0".to_vec();
        loop {
            let names = scan(&mut wire, &mut cursor).map_err(failed)?;
            for names in names.chunks(transfer.batch()) {
                transfer.pace(names.len());
                let items = match database(number) {
                    Ok(database) => {
                        let key = |name: &Vec<u8>| KeyBuf { database, bytes: name.clone() };
                        items(&mut wire, names.iter().map(key).collect(), |item| item)
                            .map_err(failed)?
                    }
                    Err(why) => names.iter().map(|_| Err(Fate::LeftOut(why.clone()))).collect(),
                };
                transfer.deliver_named(number, names.iter().map(Vec::as_slice).zip(items))?;
            }
            if cursor == b"0" {
                break;
            }
        }
    }
    Ok(())
}
