//! What `ringlane init` prints: commands that can be pasted into a shell, and no secret.

use std::path::Path;

use ringlane_config::values::printable;

use super::authority::HOST_YEARS;
use super::host::Host;
use super::plan::{Plan, Ports, Purpose};

/// The steps from a new set-up in `dir` to the first request.
pub(super) fn after_create(plan: &Plan, dir: &Path) -> String {
    let (count, first) = (plan.hosts.len(), &plan.hosts[0]);
    let what = match (plan.purpose, plan.is_cluster()) {
        (Purpose::Cache, false) => "a single node without persistence".into(),
        (Purpose::Cache, true) => format!("a cache on {count} nodes"),
        (Purpose::Store, false) => "a single node with persistence".into(),
        (Purpose::ShardedStore, _) => format!("a sharded store on {count} nodes"),
        (Purpose::Store, true) => format!("a store on {count} nodes"),
    };
    let (top, ca, login) = (word(dir), word(&dir.join("ca.pem")), word(&dir.join("login")));
    let (target, port) = (first.target(), plan.ports.client);
    let console = first.endpoint(plan.ports.admin);
    let (start, notes) = (start(plan, dir, &plan.hosts), notes(plan));
    format!(
        "Wrote {what} to {top}, with a login and TLS.

{start}
Write a key:

  export REDISCLI_AUTH=$(cut -d: -f2 {login})
  redis-cli -h {target} -p {port} --tls --cacert {ca} SET greeting hello

The console is at https://{console}/. The user and password are in {login}.
The certificates last {HOST_YEARS} years. Keep {top} private, and back it up:
`ringlane init add` needs it to add a host, and `ringlane init renew` to renew a certificate.
{notes}"
    )
}

/// The steps after `init add`. A host that is not new has been written again.
pub(super) fn after_add(plan: &Plan, dir: &Path, host: &Host, is_new: bool) -> String {
    let (path, start) =
        (word(&dir.join(host.name())), start(plan, dir, std::slice::from_ref(host)));
    let join = match is_new {
        true => format!(
            "\nAdd \"{}\" to `join` in the files of the other nodes. They need no restart.\n",
            host.endpoint(plan.ports.cluster)
        ),
        false => String::new(),
    };
    let renewal = match is_new {
        true => "",
        false => {
            "This host was added before. To renew its certificate, copy only cert.pem and key.pem to its
former directory, and keep that: it may hold the data. The node reloads them without a restart.
The steps below set the host up again from nothing.

"
        }
    };
    let notes = notes(plan);
    format!(
        "Wrote {path}. If you have changed settings, users or the cluster key on the hosts,
make the same changes there.

{renewal}{start}{join}{notes}"
    )
}

/// The steps after `init renew`.
pub(super) fn after_renew(plan: &Plan, dir: &Path, hosts: &[Host]) -> String {
    let files = |host: &Host| {
        ["cert.pem", "key.pem"].map(|it| word(&dir.join(host.name()).join(it))).join(" ")
    };
    let names = Vec::from_iter(hosts.iter().map(Host::name)).join(", ");
    let steps = match plan.is_local() {
        true => "A node that runs from a copy of its directory needs those two files.\n".into(),
        false => {
            let copy =
                |host| format!("  scp -p {} {}:ringlane-node/\n", files(host), scp_target(host));
            format!(
                "\nCopy them to their hosts:\n\n{}\nOn each host that has the Debian package, install them:\n\n  \
                 sudo install -m 640 -g ringlane ringlane-node/cert.pem ringlane-node/key.pem /etc/ringlane/\n\n",
                hosts.iter().map(copy).collect::<String>()
            )
        }
    };
    format!(
        "Wrote a new cert.pem and key.pem for {names}, which last {HOST_YEARS} years.\n{steps}\
         A running node reloads them within seconds, and needs no restart. Clients keep their ca.pem.\n"
    )
}

fn scp_target(host: &Host) -> String {
    let target = host.target();
    if target.contains(':') { format!("'[{target}]'") } else { target }
}

/// How to start the nodes of `hosts`, and to see that they run.
fn start(plan: &Plan, dir: &Path, hosts: &[Host]) -> String {
    let first = &hosts[0];
    let status = if plan.is_cluster() { "cluster status" } else { "stats" };
    let config = |host: &Host| word(&dir.join(host.name()).join("ringlane.toml"));
    let data_dir = plan.data_dir(first);
    // The package runs one node, and cannot write beside its configuration file.
    let fits_package = !plan.is_cluster() && data_dir.as_ref().is_some_and(|it| it.is_absolute());
    if plan.is_local() && !fits_package {
        let starts = hosts.iter().map(|host| format!("  ringlane --config {} &\n", config(host)));
        return format!(
            "Start each node:\n\n{}\nAfter a few seconds, look at its state:\n\n  \
             ringlane {status} --config {}\n",
            starts.collect::<String>(),
            config(first)
        );
    }
    let copies = hosts.iter().filter(|_| !plan.is_local()).map(|host| {
        format!("  scp -rp {} {}:ringlane-node\n", word(&dir.join(host.name())), scp_target(host))
    });
    let (copy, node) = match plan.is_local() {
        true => (String::new(), word(&dir.join(first.name()))),
        false => {
            let (ports, copies) = (ports(plan), copies.collect::<String>());
            (
                format!("{ports}\nCopy each directory to its host:\n\n{copies}\n"),
                "ringlane-node".into(),
            )
        }
    };
    let access =
        data_dir.map_or(String::new(), |it| format!(" as a user who can write to {}", word(&it)));
    format!(
        "{copy}On each host that has the Debian package, start the node and look at its state:

  sudo install -m 640 -g ringlane {node}/* /etc/ringlane/
  sudo chmod 600 /etc/ringlane/login
  sudo systemctl restart ringlane
  sudo ringlane {status} --config /etc/ringlane/ringlane.toml

Without the package, run this{access}:

  ringlane --config {node}/ringlane.toml
"
    )
}

fn ports(plan: &Plan) -> String {
    let Ports { client, admin, cluster } = plan.ports;
    let between = match plan.is_cluster() {
        true => format!(", and {cluster} (TCP and UDP) between the nodes"),
        false => String::new(),
    };
    format!("Open port {client} to clients, {admin} to operators{between}.")
}

/// The consequences of the choices that an operator may not expect.
fn notes(plan: &Plan) -> String {
    let mut notes = String::new();
    if plan.purpose == Purpose::Store && !plan.is_cluster() {
        notes += "\nOne node has the only copy of the data. Take backups, or use three hosts.\n";
    }
    if plan.purpose == Purpose::Store && plan.hosts.len() > 3 {
        notes += "\nThree nodes hold the data. The others are spares, and add no capacity.\n";
    }
    if plan.hosts.iter().any(|it| it.address().is_none()) {
        notes += "\nA host that has only a name listens on all IPv4 addresses, and its certificate is valid\n\
                  for none of them. If clients are to connect by address, give NAME=ADDRESS.\n";
    }
    notes
}

/// A path as one word of a shell command.
pub(super) fn word(path: &Path) -> String {
    let text = printable(&path.to_string_lossy());
    // `scp` would take the text before a colon for a host, unless it has a slash.
    let is_ambiguous =
        text.starts_with('-') || text.split('/').next().is_some_and(|it| it.contains(':'));
    let text = if is_ambiguous { format!("./{text}") } else { text };
    match text.bytes().all(|it| it.is_ascii_alphanumeric() || b"/._-:".contains(&it)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
