//! `ringlane init`: writes the configuration, secrets and certificates of a node or a cluster.
//!
//! ```text
//! init.toml, ca.key                        only for `init add` and `renew`; never copied to a host
//! ca.pem, cluster.key, users.toml, login   the same on all hosts
//! HOST/                                    those four, ringlane.toml, cert.pem and key.pem
//! ```
//!
//! No name is resolved and no host is contacted, so the hosts need not exist yet.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ringlane_config::values::printable;
use ringlane_sys::secret_file;
use ringlane_sys::users_file::hash_password;
use rustls::crypto::aws_lc_rs::default_provider;
use zeroize::Zeroizing;

use crate::transfer::new_file::NewFile;
use crate::{CliError, home};
use authority::Authority;
use host::Host;
use new_directory::NewDirectory;
use plan::{Plan, Ports, Purpose};

mod authority;
mod config_file;
mod from_redis;
mod host;
mod new_directory;
mod next_steps;
mod plan;

const PLAN: &str = "init.toml";
const CA_KEY: &str = "ca.key";
const CA_CERTIFICATE: &str = "ca.pem";
const CLUSTER_KEY: &str = "cluster.key";
const USERS: &str = "users.toml";
const LOGIN: &str = "login";
/// The files beside the hosts' directories.
const TOP_FILES: [&str; 6] = [PLAN, CA_KEY, CA_CERTIFICATE, CLUSTER_KEY, USERS, LOGIN];

const DEFAULT_DIRECTORY: &str = "ringlane-setup";
/// The longest file that `init add` or `init --from` reads, in bytes.
const FILE_BYTES_MAX: usize = 1 << 20;

/// A subcommand of `ringlane init`, or the flags for `--from`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub(crate) struct InitArguments {
    #[command(subcommand)]
    command: Option<InitCommand>,
    #[command(flatten)]
    from: from_redis::FromArguments,
}

/// The subcommands of `ringlane init`.
#[derive(Debug, Subcommand)]
pub(crate) enum InitCommand {
    /// One node, in place of one Redis or memcached. It evicts keys unless it has --data-dir
    Single {
        #[command(flatten)]
        setup: SetupArguments,
        /// Keep every write on disk in this directory, and evict nothing; a relative path starts at
        /// the configuration file
        #[arg(long, value_name = "DIR")]
        data_dir: Option<String>,
    },
    /// For data that can be loaded again: eviction, nothing on disk, one copy of each key
    Cache(SetupArguments),
    /// For sessions, queues and locks: no eviction, a write-ahead log and, in a cluster, three copies
    Store(StoreArguments),
    /// A store for more data than one host holds: groups of keys, each with three copies and a leader
    ShardedStore(StoreArguments),
    /// Write the directory of one more host, with the CA and the secrets of an earlier `init`
    Add {
        /// An IP address, a host name, or NAME=ADDRESS
        host: Host,
        /// The directory that `ringlane init` has created
        #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
        dir: PathBuf,
    },
    /// Issue new certificates with the CA of an earlier `init`, and change no other file
    Renew {
        /// The names of the hosts [default: all]
        #[arg(value_name = "HOST", value_delimiter = ',')]
        hosts: Vec<Host>,
        /// The directory that `ringlane init` has created
        #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
        dir: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct StoreArguments {
    #[command(flatten)]
    setup: SetupArguments,
    /// Where each node keeps its data; a relative path starts at its configuration file
    /// [default: /var/lib/ringlane, or data on loopback]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct SetupArguments {
    /// An IP address, a host name, or NAME=ADDRESS. One host gives a standalone node, and several a
    /// cluster
    #[arg(value_name = "HOST", required = true, value_delimiter = ',')]
    hosts: Vec<Host>,
    /// The directory to create
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
    dir: PathBuf,
    /// Memory for the items of each node
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    memory: String,
    /// Port for Redis and memcached clients
    #[arg(long, value_name = "PORT", default_value = "11211")]
    port: u16,
    /// Port for the console, health checks and metrics
    #[arg(long, value_name = "PORT", default_value = "9150")]
    admin_port: u16,
    /// Port for the traffic between nodes
    #[arg(long, value_name = "PORT", default_value = "7000")]
    cluster_port: u16,
}

/// A file that every host gets a copy of.
struct SharedFile {
    name: &'static str,
    contents: Zeroizing<Vec<u8>>,
}

/// Writes the files, and returns the next steps.
pub(crate) fn run(arguments: InitArguments) -> Result<String, CliError> {
    match arguments.command {
        Some(InitCommand::Cache(setup)) => create(setup, Purpose::Cache, None),
        Some(InitCommand::Single { setup, .. }) if setup.hosts.len() > 1 => {
            Err("a single node has one host: use cache, store or sharded-store for several".into())
        }
        Some(InitCommand::Single { setup, data_dir: None }) => create(setup, Purpose::Cache, None),
        Some(InitCommand::Single { setup, data_dir }) => create(setup, Purpose::Store, data_dir),
        Some(InitCommand::Store(it)) => create(it.setup, Purpose::Store, it.data_dir),
        Some(InitCommand::ShardedStore(it)) => create(it.setup, Purpose::ShardedStore, it.data_dir),
        Some(InitCommand::Renew { hosts, dir }) => renew(&hosts, &dir),
        Some(InitCommand::Add { host, dir }) => add(&host, &dir),
        None => from_redis::run(arguments.from),
    }
    .map_err(CliError)
}

fn create(
    setup: SetupArguments,
    purpose: Purpose,
    data_dir: Option<String>,
) -> Result<String, String> {
    let SetupArguments { hosts, dir, memory, port, admin_port, cluster_port } = setup;
    let data_dir = data_dir.map(|it| home::expand_text(&it, Path::new(""))).transpose();
    let data_dir = data_dir.map_err(|why| format!("--data-dir {why}"))?;
    let plan = Plan {
        purpose,
        cluster_name: format!("ringlane-{}", *random_hex(4)?),
        memory,
        data_dir,
        hosts,
        ports: Ports { client: port, admin: admin_port, cluster: cluster_port },
    };
    check(&plan)?;
    if dir.symlink_metadata().is_ok() {
        let name = shown(&dir);
        return Err(format!(
            "{name} exists already: name a new directory with --dir, or add a host with \
             `ringlane init add`"
        ));
    }
    let authority = Authority::generate()?;
    let shared = new_shared_files(&plan, &authority)?;
    let unwritable = |error| unwritable(&dir, &error);
    let top = NewDirectory::create(&dir).map_err(unwritable)?;
    top.write(PLAN, plan.to_toml().as_bytes()).map_err(unwritable)?;
    top.write(CA_KEY, authority.key_pem().as_bytes()).map_err(unwritable)?;
    shared.iter().try_for_each(|it| top.write(it.name, &it.contents)).map_err(unwritable)?;
    for host in &plan.hosts {
        let path = top.unfinished().join(host.name());
        host_directory(&path, host, &plan, &authority, &shared)?.commit().map_err(unwritable)?;
    }
    top.commit().map_err(unwritable)?;
    Ok(next_steps::after_create(&plan, &dir))
}

/// Locks the directory of an earlier `init` until the file is closed, and reads its plan.
fn open(dir: &Path) -> Result<(File, Plan), String> {
    let lock = File::open(dir).and_then(|it| it.lock().map(|()| it));
    let lock = lock.map_err(|error| {
        let name = shown(dir);
        format!("cannot open {name} ({error}): give --dir the directory of an earlier `init`")
    })?;
    let plan = Plan::from_toml(&read_file(dir, PLAN)?);
    Ok((lock, plan.map_err(|why| format!("{} is not valid: {why}", shown(&dir.join(PLAN))))?))
}

fn read_file(dir: &Path, name: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    let path = dir.join(name);
    match secret_file::read(&path, FILE_BYTES_MAX) {
        Ok(contents) if contents.len() <= FILE_BYTES_MAX => Ok(contents),
        Ok(_) => Err(format!("{} is longer than {FILE_BYTES_MAX} bytes", shown(&path))),
        Err(why) => Err(format!("{} {why}", shown(&path))),
    }
}

fn replace_file(path: &Path, text: &str) -> Result<(), String> {
    let write = |mut new: NewFile| {
        new.file.write_all(text.as_bytes())?;
        new.commit()
    };
    NewFile::create(path).and_then(write).map_err(|error| unwritable(path, &error))
}

fn renew(wanted: &[Host], dir: &Path) -> Result<String, String> {
    let (_lock, plan) = open(dir)?;
    let find = |host: &Host| {
        let known = plan
            .hosts
            .iter()
            .find(|it| it.name() == host.name() && (host.address().is_none() || *it == host));
        known.cloned().ok_or_else(|| {
            let names = Vec::from_iter(plan.hosts.iter().map(Host::to_string)).join(", ");
            format!("{host} is not among the hosts of {}: those are {names}", shown(dir))
        })
    };
    let wanted = if wanted.is_empty() { &plan.hosts } else { wanted };
    let hosts = wanted.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    let authority = Authority::load(&read_file(dir, CA_KEY)?, &read_file(dir, CA_CERTIFICATE)?)?;
    if let Some(host) = hosts.iter().find(|it| !dir.join(it.name()).is_dir()) {
        let path = shown(&dir.join(host.name()));
        return Err(format!("{path} is missing: write it again with `ringlane init add {host}`"));
    }
    for host in &hosts {
        let issued = authority.issue(host)?;
        replace_file(&dir.join(host.name()).join("key.pem"), &issued.key)?;
        replace_file(&dir.join(host.name()).join("cert.pem"), &issued.certificate)?;
    }
    Ok(next_steps::after_renew(&plan, dir, &hosts))
}

fn add(host: &Host, dir: &Path) -> Result<String, String> {
    let (_lock, mut plan) = open(dir)?;
    let read = |name: &str| read_file(dir, name);
    let is_new = plan.add(host)?;
    check(&plan)?;
    let path = dir.join(host.name());
    if path.symlink_metadata().is_ok() {
        let name = shown(&path);
        return Err(format!(
            "{name} exists already, and may hold the node's data: `ringlane init renew` replaces \
             only its certificate"
        ));
    }
    let authority = Authority::load(&read(CA_KEY)?, &read(CA_CERTIFICATE)?)?;
    let names = [CA_CERTIFICATE, USERS, LOGIN].into_iter();
    let names = names.chain(plan.is_cluster().then_some(CLUSTER_KEY));
    let shared = names.map(|name| read(name).map(|contents| SharedFile { name, contents }));
    let shared = shared.collect::<Result<Vec<_>, _>>()?;
    let directory = host_directory(&path, host, &plan, &authority, &shared)?;
    // The plan goes first: if the directory is then missing, the same command writes it.
    replace_file(&dir.join(PLAN), &plan.to_toml())?;
    directory.commit().map_err(|error| unwritable(&path, &error))?;
    Ok(next_steps::after_add(&plan, dir, host, is_new))
}

fn check(plan: &Plan) -> Result<(), String> {
    if let Some(name) = plan.hosts.iter().map(Host::name).find(|it| TOP_FILES.contains(it)) {
        return Err(format!("a file has the name {name}: give that host's full name or address"));
    }
    plan.check()
}

fn new_shared_files(plan: &Plan, authority: &Authority) -> Result<Vec<SharedFile>, String> {
    let password = random_hex(16)?;
    let hash = hash_password(password.as_bytes());
    let hash = hash.map_err(|error| format!("cannot get a random salt: {error}"))?;
    let file = |name, text: String| SharedFile { name, contents: text.into_bytes().into() };
    let mut files = vec![
        file(CA_CERTIFICATE, authority.certificate_pem().into()),
        file(USERS, config_file::users(&hash)),
        file(LOGIN, format!("default:{}\n", *password)),
    ];
    if plan.is_cluster() {
        files.push(file(CLUSTER_KEY, format!("{}\n", *random_hex(32)?)));
    }
    Ok(files)
}

/// Writes all that `host` needs. The caller commits the directory.
fn host_directory(
    path: &Path,
    host: &Host,
    plan: &Plan,
    authority: &Authority,
    shared: &[SharedFile],
) -> Result<NewDirectory, String> {
    let issued = authority.issue(host)?;
    let write = || {
        let directory = NewDirectory::create(path)?;
        directory.write("ringlane.toml", config_file::settings(plan, host).as_bytes())?;
        directory.write("cert.pem", issued.certificate.as_bytes())?;
        directory.write("key.pem", issued.key.as_bytes())?;
        shared.iter().try_for_each(|it| directory.write(it.name, &it.contents))?;
        Ok(directory)
    };
    write().map_err(|error| unwritable(path, &error))
}

/// Random bytes in hexadecimal digits, which need no quoting in a shell or a URL.
fn random_hex(bytes: usize) -> Result<Zeroizing<String>, String> {
    let mut random = Zeroizing::new(vec![0; bytes]);
    let filled = default_provider().secure_random.fill(&mut random);
    filled.map_err(|_| "cannot get random numbers from the kernel")?;
    Ok(authority::hex(&random).into())
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("cannot write {} ({error}): give --dir a path in a writable directory", shown(path))
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}
