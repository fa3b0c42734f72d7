//! The text of `ringlane -h`: the common flags on one screen.

pub const TEXT: &str = "\
Ringlane is a distributed in-memory cache for Redis and memcached clients.

Usage: ringlane [FLAGS]      run a server, which speaks both protocols on one port
       ringlane COMMAND      init, demo, check, top, get, set, cluster and more

  -p, --port PORT            Port for clients [default: 11211]
  -l, --listen ADDR          Addresses to listen on [default: 127.0.0.1]
  -m, --memory SIZE          Memory for items [default: 1GiB]
  -t, --cores COUNT          Worker threads [default: one per CPU]
      --eviction POLICY      adaptive, lru, lfu, none and more [default: adaptive]
      --log-dir DIR          Keep the data in a write-ahead log and snapshots
  -Y, --auth-file FILE       Require a login from this file
      --admin ADDR:PORT      Serve the web console, /health and /metrics
      --join ADDR:PORT       Nodes to form a cluster with; needs --cluster-listen
      --config FILE          Read settings from a TOML file

Example:
  ringlane --port 6379 --memory 4GiB --admin 127.0.0.1:8080

`ringlane --help` lists all flags and commands.
";

#[cfg(test)]
mod tests {
    use ringlane_config::settings::{Setting, SettingDefault};

    use super::*;

    #[test]
    fn it_fits_a_screen_and_agrees_with_the_settings_table() {
        assert!(TEXT.lines().count() < 24);
        let rows =
            TEXT.lines().filter_map(|line| line.strip_prefix("  ")?.get(4..)?.strip_prefix("--"));
        for row in rows.filter(|row| !row.starts_with("config")) {
            let setting = Setting::named(row.split(' ').next().unwrap()).expect(row);
            if let SettingDefault::Value(value) = setting.default {
                assert!(row.ends_with(&format!("[default: {value}]")), "{row}");
            }
        }
    }
}
