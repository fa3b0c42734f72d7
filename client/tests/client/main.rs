//! Tests both clients against real nodes.
#![cfg(all(feature = "tokio", feature = "tls", feature = "json"))]

mod cluster;
mod commands;
mod examples;
mod failures;
mod loads;

use std::time::Duration;

use ringlane_client::{Config, blocking};
use ringlane_harness::Server;

const HOUR: Duration = Duration::from_secs(3600);

fn server(flags: &[&str]) -> Server {
    Server::listening(&[&["-m", "128", "--cpus", "0,0"], flags].concat())
}

/// Settings whose timeouts a busy machine does not reach.
fn patient(url: impl ToString) -> Config {
    let mut config: Config = url.to_string().parse().unwrap();
    (config.timeout, config.attempt_timeout, config.connect_timeout) = (HOUR / 60, HOUR, HOUR);
    config.pool_timeout = HOUR / 60;
    config
}

fn connect(config: Config) -> blocking::Client {
    blocking::Client::connect(config).unwrap()
}

/// Defines a module with the same test for each client. `run!` executes a command.
macro_rules! both {
    ($name:ident, |$connect:ident, $run:ident| $body:block) => {
        mod $name {
            use super::*;

            #[test]
            fn blocking() {
                macro_rules! $connect {
                    ($config:expr) => {
                        ringlane_client::blocking::Client::connect($config)
                    };
                }
                macro_rules! $run {
                    ($command:expr) => {
                        $command.execute()
                    };
                }
                $body
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn on_tokio() {
                macro_rules! $connect {
                    ($config:expr) => {
                        ringlane_client::Client::connect($config).await
                    };
                }
                macro_rules! $run {
                    ($command:expr) => {
                        $command.await
                    };
                }
                $body
            }
        }
    };
}
use both;
