//! Warm restart: a node's shards live in one memory file, which the next process maps and continues
//! to use.
//!
//! Before the cores start, the header of the previous process's file decides
//! ([`MemoryHeader::judge`]) whether the items stay in place, are copied into a new file
//! (`reinserting`), or are `unusable`. Then each core checks whether its own shard in the file is
//! usable (`core`). `holder` keeps the file between processes, and `marks` detects a stale file.
//!
//! Rejected alternative: a file per core, since some files could be older than others.

#![allow(unsafe_code)]

use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Barrier, Mutex};
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use super::linux;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_config::{Config, MemoryPlace, WarmConfig};
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_shard::{
    DatabaseNotes, MEMORY_FORMAT, MemoryLoss, PersistentMemory, Region, memory_layout,
};
use ringlane_snapshot::{
    MEMORY_HEADER_BYTES_MAX, MemoryCircumstances, MemoryHeader, MemoryRefusal, MemoryTerms,
    MemoryUse, RunMark,
};
use ringlane_sys::mapping::{self, MappedFile, MemoryFile};
use ringlane_types::hash::HashSecret;
use ringlane_types::time::Instant as WallTime;
use ringlane_types::wire::Reader;

mod core;
mod holder;
mod marks;
mod pooling;
mod reinserting;
mod unusable;

pub(super) use self::core::{CoreMemory, WarmMemory};
use self::core::{State, Trial};
use super::node::may_run_log;
use super::running_node::RunningNode;
use holder::Holder;
use reinserting::{ReadOutcome, Reinsertion};
use ringlane_config::ShardLayout;

/// Startup waits for a clock that is at most this far behind the previous process's.
const CLOCK_PATIENCE: Duration = Duration::from_secs(1);
/// The same limit in a cluster, whose time may be this far ahead of a member's system clock.
const CLUSTER_CLOCK_PATIENCE: Duration = Duration::from_secs(30);
/// How far the new memory file may grow beyond the pages that the old file has freed.
const REINSERTION_SLACK_BYTES: u64 = 64 << 20;

/// The hash keys and memory that a process starts with.
pub(super) struct Beginning {
    /// The seed that maps keys to cores: the previous process's, if its items stay in place.
    pub(super) hash_seed: u64,
    /// The secret of the index hash, inherited like `hash_seed`.
    pub(super) hash_secret: HashSecret,
    /// The node's persistent memory, if it has any.
    pub(super) memory: Option<Arc<WarmMemory>>,
    /// Each core's part of the memory.
    pub(super) cores: IntoIter<CoreMemory>,
    /// What each shard gets addresses for.
    pub(super) layout: ShardLayout,
}

/// A mapped memory file.
struct Mapped {
    file: MappedFile,
    header: MemoryHeader,
    header_space: Region,
    cores: Vec<PersistentMemory>,
}

/// Acquires the persistent memory; the node's other directories must be locked. `hash_seed` and
/// `secret` are fresh values.
///
/// # Errors
/// A sentence that says why the memory cannot be used.
pub(super) fn begin(
    config: &Config,
    hash_seed: u64,
    secret: Vec<u64>,
) -> Result<Beginning, String> {
    let mark = RunMark { lineage: ringlane_sys::random::random_seed(), run: 0 };
    let Some(warm) = &config.warm else {
        // The memory would be stale by the time a later process wants it.
        mapping::passed_descriptor(holder::DESCRIPTOR_NAME)
            .into_iter()
            .for_each(MemoryFile::discard);
        marks::write(config, mark, false);
        let hash_secret = secret_of(&secret);
        let (cores, layout) = (IntoIter::default(), pooling::on_heap(config));
        return Ok(Beginning { hash_seed, hash_secret, memory: None, cores, layout });
    };
    let (begun, holder) = (Instant::now(), Holder::take(&warm.place)?);
    let old = holder.open().map_err(|error| failure(&holder, &error))?;
    check_capacity(config, &holder, old.as_ref())?;
    let layout = pooling::in_file(config, &holder, old.as_ref());
    let fresh = MemoryHeader { terms: terms(config, layout), mark, hash_seed, secret };
    let had_memory = old.as_ref().is_some_and(|file| file.metadata().is_ok_and(|it| it.len() > 0));
    let judged = old.map_or(Ok(None), |file| adopt(file, config, warm, &holder, &fresh.terms))?;
    let (mut notes, seen) =
        judged.as_ref().map(|(old, _)| (old.cores[0].notes(), old.seen())).unwrap_or_default();
    let is_elsewhere = config.journal.is_some()
        || judged.as_ref().is_some_and(|(old, _)| marks::is_all_saved_by(config, old.header.mark));
    let recovery_metadata =
        judged.as_ref().filter(|_| !is_elsewhere).and_then(|it| it.0.recovery_metadata());
    let checkpoint = judged.as_ref().and_then(|(old, _)| old.expected_checkpoint(config));
    // In a cluster, partial data must be marked, or it would pass for all acknowledged writes.
    let needs_all = is_elsewhere
        || needs_one_moment(config)
        || config.cluster.is_some() && recovery_metadata.is_none();
    let (read, mut trial) = (Arc::default(), None);
    let (mapped, used, batches) = match judged {
        Some((mut old, MemoryUse::InPlace)) => {
            old.header.mark.run += 1;
            old.header.terms = fresh.terms;
            old.forsake_if_useless(needs_all, fresh.secret);
            old.renew_header(needs_all || config.cluster.is_some());
            (old, Some(MemoryUse::InPlace), Vec::new())
        }
        Some((old, MemoryUse::Reinserted)) => {
            let (new, batches);
            (new, batches, trial) = reinsert(config, &holder, old, fresh, &read)?;
            notes = DatabaseNotes { flush_due: notes.flush_due, ..DatabaseNotes::default() };
            (new, Some(MemoryUse::Reinserted), batches)
        }
        None => (replace(&holder, fresh)?, None, Vec::new()),
    };
    let Mapped { header, header_space, cores, .. } = mapped;
    if trial.is_none() {
        marks::write(config, header.mark, false);
    }
    let state =
        Mutex::new(State { header: header.encode(), header_space, tally: Default::default() });
    let shared = Arc::new(WarmMemory {
        holder,
        mark: header.mark,
        had_memory,
        used,
        notes,
        seen,
        needs_all,
        recovery_metadata,
        checkpoint,
        is_only_copy: !is_elsewhere,
        read,
        trial,
        begun,
        all_cores: Barrier::new(cores.len()),
        state,
    });
    let cores = CoreMemory::of(&shared, cores, batches).into_iter();
    let (hash_seed, hash_secret) = (header.hash_seed, secret_of(&header.secret));
    Ok(Beginning { hash_seed, hash_secret, memory: Some(shared), cores, layout })
}

/// Finds what would keep [`begin`] from using the place of the memory.
pub(super) fn probe(config: &Config, running: Option<&RunningNode>) -> Result<(), String> {
    let Some(warm) = &config.warm else { return Ok(()) };
    let is_held = match (&warm.place, running) {
        (_, None) => false,
        (MemoryPlace::Directory(path), Some(node)) => node.holds_path(path),
        // Only the service has access to systemd's store, and this process is not the service.
        (MemoryPlace::FdStore, Some(_)) => return Ok(()),
    };
    let holder = Holder::probe(&warm.place, is_held)?;
    let old = holder.open().map_err(|error| failure(&holder, &error))?;
    check_capacity(config, &holder, old.as_ref())
}

impl Mapped {
    /// Whether all shards are valid or, unless `needs_all`, at least one.
    fn is_of_use(&self, needs_all: bool) -> bool {
        let sound = self.cores.iter().filter(|it| it.check().is_ok()).count();
        sound == self.cores.len() || sound > 0 && !needs_all
    }

    /// Uses the new `secret` if nothing will be taken over. A snapshot is in the old hash order, so
    /// with the old secret its first keys would collide in a few chains of the still small index.
    fn forsake_if_useless(&mut self, needs_all: bool, secret: Vec<u64>) {
        if !self.is_of_use(needs_all) {
            self.cores.iter_mut().for_each(PersistentMemory::forsake);
            self.header.secret = secret;
        }
    }

    /// Keeps the header valid for the next process in case this process dies during the takeover,
    /// if the takeover is likely to succeed. Otherwise clears it: cores that restart empty would
    /// pass for the node's data or, in a cluster, for cores without deletions.
    fn renew_header(&mut self, needs_all: bool) {
        if self.is_of_use(needs_all) {
            let header = self.header.encode();
            self.header_space[..header.len()].copy_from_slice(&header);
        } else {
            self.header_space[..MEMORY_HEADER_BYTES_MAX].fill(0);
        }
    }

    /// Merges the recovery metadata of all cores, including cores whose records are lost.
    fn recovery_metadata(&self) -> Option<RecoveryMetadata> {
        let read = |it: &PersistentMemory| {
            RecoveryMetadata::read(&mut Reader::new(it.recovery_metadata())).ok()
        };
        let is_of_coordinator =
            |it: &&PersistentMemory| Checkpoint::is_foreign(it.recovery_metadata());
        let mut all = self.cores.iter().filter(is_of_coordinator).filter_map(read);
        let first = all.next().filter(|_| !self.is_of_groups())?;
        all.try_fold(first, |all, core| all.and(&core))
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        Checkpoint::decode(self.cores[0].recovery_metadata())
    }

    /// The checkpoint, unless a snapshot is loaded instead, which may be from before the migration.
    fn expected_checkpoint(&self, config: &Config) -> Option<Checkpoint> {
        self.checkpoint().filter(|_| self.is_of_use(true) || config.snapshots.is_none())
    }

    /// Refuses settings that place any key in another group, since it is not known yet which keys there are.
    fn check_placement(&self, config: &Config) -> Result<(), String> {
        let checkpoint = self.checkpoint().filter(|it| it.has_keys() && config.cluster.is_some());
        checkpoint
            .map_or(Ok(()), |it| it.check_placement(config, ringlane_types::key::Databases::ALL))
    }

    /// Whether a node with several groups has left it.
    fn is_of_groups(&self) -> bool {
        self.checkpoint().is_some_and(|it| it.is_of_groups())
    }

    /// Whether a replica of the log has left the keys of one moment.
    fn has_whole_replica(&self) -> bool {
        self.checkpoint().is_some_and(|it| it.has_keys())
    }

    /// The time of the last turn of any core.
    fn seen(&self) -> WallTime {
        self.cores.iter().map(PersistentMemory::seen).max().unwrap_or_default()
    }
}

/// Whether the node takes over all shards or none. To a policy that may evict any key, a lost shard
/// is like an eviction. Under another, the remaining keys would be of no moment.
fn needs_one_moment(config: &Config) -> bool {
    config.cluster.is_none() && !config.eviction.evicts_any_key() && !config.allows_partial_load
}

fn secret_of(words: &[u64]) -> HashSecret {
    let mut words = words.iter();
    HashSecret::drawn(|| *words.next().expect("enough were drawn"))
}

fn terms(config: &Config, layout: ShardLayout) -> MemoryTerms {
    let (memory_bytes, cluster) = (config.shard().memory_bytes, config.cluster.as_ref());
    let tombstones =
        cluster.map(|it| it.core_tombstone_bytes(config.memory_bytes, config.core_count()));
    let capacity_bytes = config.shard_capacity_bytes(layout);
    MemoryTerms {
        format: MEMORY_FORMAT,
        // Pinned databases decide which core has an item.
        layout: memory_layout() ^ u64::from(config.databases_on_one_core().to_bits()),
        node_id: cluster.map_or_else(String::new, |it| it.node_id.clone()),
        cores: config.core_count() as u32,
        memory_bytes,
        region_bytes: PersistentMemory::sizes(memory_bytes, capacity_bytes, tombstones)
            .map(|it| it as u64),
        item_bytes_max: config.value_bytes_max(),
        databases: config.databases.into(),
    }
}

/// Rejects a file system that is too small: a failed page allocation would raise SIGBUS.
fn check_capacity(
    config: &Config,
    holder: &Holder,
    old: Option<&MemoryFile>,
) -> Result<(), String> {
    let Some(space) = space_bytes(holder, old) else { return Ok(()) };
    let needed = needed_bytes(config);
    if space < needed {
        return Err(format!(
            "{} needs {} MiB, but its file system has room for {}: enlarge the file system, or \
             lower --memory",
            holder.name(),
            needed.div_ceil(1 << 20),
            space >> 20
        ));
    }
    Ok(())
}

/// The space for a file that replaces `old`; `None` if there is no limit.
fn space_bytes(holder: &Holder, old: Option<&MemoryFile>) -> Option<u64> {
    let held = old.and_then(|file| file.metadata().ok()).map_or(0, |facts| facts.blocks() * 512);
    holder.free_bytes().map(|free| free + held)
}

/// The least space that the file takes when the node is full.
fn needed_bytes(config: &Config) -> u64 {
    terms(config, ShardLayout { is_pooled: false, has_overdraft: config.mode().leads_all_keys() })
        .file_bytes()
        .expect("the memory was checked")
}

fn failure(holder: &Holder, error: &io::Error) -> String {
    format!("cannot use {} ({error}): make room there for --memory, or remove it", holder.name())
}

/// Maps the file of the last process, and decides how it is used. `None` if it has been emptied or
/// set aside.
///
/// # Errors
/// A sentence that says why the node does not start.
fn adopt(
    file: MemoryFile,
    config: &Config,
    warm: &WarmConfig,
    holder: &Holder,
    terms: &MemoryTerms,
) -> Result<Option<(Mapped, MemoryUse)>, String> {
    if file.metadata().is_ok_and(|it| it.len() == 0) {
        return Ok(None);
    }
    // SAFETY: only this user may open the file, and the directory's lock or systemd gives it to one
    // process at a time. `begin` has opened it once.
    let (file, bytes) = unsafe { file.map() }.map_err(|error| failure(holder, &error))?;
    let divided = MemoryHeader::decode(&bytes, MEMORY_FORMAT).and_then(|header| {
        Ok((mapping::divide(bytes, &header.terms).ok_or(MemoryRefusal::Damaged)?, header))
    });
    let is_on_disk = unusable::is_on_disk(config, divided.as_ref().ok().map(|it| it.1.mark));
    let distribution = divided.as_ref().ok().and_then(|it| unusable::distribution(config, &it.1));
    let (file, refusal) = match divided {
        Ok(((header_space, cores), header)) => {
            let mut old = Mapped { file, header, header_space, cores };
            if config.mode().leads_all_keys()
                && (old.is_of_groups()
                    || old.recovery_metadata().is_some()
                    || old.header.terms.node_id.is_empty())
            {
                return Err(format!("{}: {}", holder.name(), Checkpoint::MISSING));
            } else if config.cluster.is_some()
                && !(config.mode().leads_all_keys() || may_run_log(config) && old.is_of_groups())
                && old.has_whole_replica()
            {
                return Err(format!("{}: {}", holder.name(), Checkpoint::UNEXPECTED));
            }
            let prefers_disk =
                is_on_disk && unusable::may_not_fit(config, &old.header.terms, terms);
            match judge(&mut old, config, warm, terms) {
                Ok(MemoryUse::Reinserted) if prefers_disk => (old.file, MemoryRefusal::OtherTerms),
                Ok(used) => return old.check_placement(config).map(|()| Some((old, used))),
                Err(refusal) => (old.file, refusal),
            }
        }
        Err(refusal) => (file, refusal),
    };
    let remedy =
        distribution.as_deref().or(unusable::remedy(config, &refusal)).filter(|_| !is_on_disk);
    unusable::give_up(config, holder, file, &refusal.to_string(), remedy).map(|()| None)
}

fn judge(
    old: &mut Mapped,
    config: &Config,
    warm: &WarmConfig,
    terms: &MemoryTerms,
) -> Result<MemoryUse, MemoryRefusal> {
    // Core 0 swaps databases last, so a shard with another mapping was caught in a `SWAPDB`.
    let places = old.cores[0].notes().places;
    // Any shard may lack a write of a pipeline that was on its way.
    let is_torn = old.cores.iter().any(PersistentMemory::was_amid_pipeline)
        || (config.mode().leads_all_keys() || old.is_of_groups()) && !old.has_whole_replica();
    old.cores
        .iter_mut()
        .filter(|it| is_torn || it.notes().places != places)
        .for_each(PersistentMemory::condemn);
    if !old.is_of_use(needs_one_moment(config)) {
        old.cores.iter_mut().for_each(PersistentMemory::forsake);
    }
    let seen = old.seen();
    let patience = if config.cluster.is_some() { CLUSTER_CLOCK_PATIENCE } else { CLOCK_PATIENCE };
    if (Duration::from_millis(1)..patience).contains(&seen.since(linux::system_now())) {
        std::thread::sleep(seen.since(linux::system_now()));
    }
    let given = MemoryCircumstances {
        marks: &marks::read(config),
        seen,
        now: linux::system_now(),
        age_max: warm.age_max,
        has_log: config.journal.is_some(),
        is_level_with_log: old.cores.iter().all(PersistentMemory::was_closed)
            && marks::is_all_saved_by(config, old.header.mark),
    };
    let used = old.header.judge(terms, &given)?;
    if old.cores.iter().any(|it| it.check().is_ok() && it.has_inexact_expiry()) {
        log::warn!(kind = "memory";
            "warm restart: expiry times more than 20 days ahead are rounded down to a second, and \
             capped at 68 years"
        );
    }
    Ok(used)
}

fn create(holder: &Holder, header: MemoryHeader) -> io::Result<Mapped> {
    let file = holder.create(header.terms.file_bytes().expect("the memory was checked"))?;
    // SAFETY: the file is new, and the next process gets it only when this one has ended.
    let (file, bytes) = unsafe { file.map() }?;
    let (header_space, cores) =
        mapping::divide(bytes, &header.terms).expect("it was made for them");
    Ok(Mapped { file, header, header_space, cores })
}

/// Replaces the old memory file with an empty one.
fn replace(holder: &Holder, header: MemoryHeader) -> Result<Mapped, String> {
    let new = create(holder, header).and_then(|new| holder.publish(&new.file).map(|()| new));
    new.map_err(|error| failure(holder, &error))
}

/// For each core, the records that are converted from an old memory.
type Batches = Vec<Receiver<Vec<u8>>>;

/// Creates a new memory file and sends the old file's items to the cores, if there is space for
/// both files.
fn reinsert(
    config: &Config,
    holder: &Holder,
    old: Mapped,
    fresh: MemoryHeader,
    outcome: &Arc<ReadOutcome>,
) -> Result<(Mapped, Batches, Option<Trial>), String> {
    let failed = |error| failure(holder, &error);
    let is_trial = unusable::may_not_fit(config, &old.header.terms, &fresh.terms);
    let twice = match is_trial {
        true => old.file.metadata().map_err(failed)?.blocks() * 512,
        false => old.cores.iter().map(PersistentMemory::chained_bytes).max().unwrap_or(0),
    };
    let needed = needed_bytes(config).min(twice + REINSERTION_SLACK_BYTES);
    let has_capacity = holder.free_bytes().is_none_or(|free| free >= needed);
    // On hugetlbfs the new file takes all of its pages at once.
    let Some(Ok(new)) = has_capacity.then(|| create(holder, fresh.clone())) else {
        let problem = "has a different layout, and there is no room to convert its items";
        let remedy = (!unusable::is_on_disk(config, Some(old.header.mark)))
            .then_some("restore the previous settings, enlarge the file system");
        drop((old.header_space, old.cores));
        unusable::give_up(config, holder, old.file, problem, remedy)?;
        return Ok((replace(holder, fresh)?, Vec::new(), None));
    };
    let now = linux::system_now().max(old.seen());
    let (consumed, trial) = if is_trial {
        (None, Some(Trial { old: Mutex::new(Some(old.file)), new: new.file.clone() }))
    } else {
        holder.publish(&new.file).map_err(failed)?;
        (Some(old.file), None)
    };
    let reinsertion = Reinsertion {
        places: old.cores[0].notes().places,
        databases: fresh.terms.databases,
        pinned: config.databases_on_one_core(),
        hash_seed: fresh.hash_seed,
        now,
        outcome: outcome.clone(),
        consumed,
        cores: old.cores,
    };
    Ok((new, reinsertion.start(fresh.terms.cores).map_err(failed)?, trial))
}

fn log_loss(core: usize, loss: MemoryLoss) {
    log::warn!(kind = "memory"; "the shard of core {core} {loss}: its items are discarded");
}
