//! Tests that unauthenticated clients are limited to a few bytes, seconds and password guesses, and
//! cannot lock out users.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ringlane_harness::users::{USERS, guard_users};
use ringlane_harness::{Server, free_port, ringlane, wait_for};

/// How long anything may take that is not to wait.
const PATIENCE: Duration = Duration::from_secs(20);

fn start(flags: &[&str]) -> Server {
    guard_users();
    Server::listening(&[&["--cores", "2", "-m", "64", "--log", "off"], flags].concat())
}

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address()).expect("the server listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("above zero");
    stream
}

/// Logs in over the memcached text protocol and returns the first letters of the reply.
fn log_in(stream: &mut (impl Read + Write), password: &str) -> String {
    let words = format!("alice {password}");
    let request = format!("set a 0 0 {}\r\n{words}\r\n", words.len());
    let mut reply = [0; 6];
    match stream.write_all(request.as_bytes()).and_then(|()| stream.read_exact(&mut reply)) {
        Ok(()) => String::from_utf8_lossy(&reply).into_owned(),
        Err(error) => error.kind().to_string(),
    }
}

/// Whether the server ends the connection.
fn is_closed(stream: &mut TcpStream) -> bool {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

#[test]
fn a_stranger_who_sends_without_end_is_closed_after_a_few_kilobytes() {
    let server = start(&["--auth-file", USERS]);
    let endless: [(&[u8], &[u8]); 6] = [
        // Each line demands a reply.
        (b"", b"\n\n\n\n\n\n\n\n"),
        (b"", b"aaaaaaaa"),
        (b"set a 0 0 1000000\r\n", b"aaaaaaaa"),
        (b"*2\r\n$4\r\nAUTH\r\n$1000000000\r\n", b"aaaaaaaa"),
        (b"\x80\x21\x00\x05\x00\x00\x00\x00\x7f\x00\x00\x00\0\0\0\0\0\0\0\0\0\0\0\0", b"PLAIN"),
        (b"\x82\x00\x00\x00\x00\x00\x00\x7f\0\0\0\0", b"aaaaaaaa"),
    ];
    for (beginning, more) in endless {
        let mut stream = connect(&server);
        stream.write_all(beginning).expect("there is room");
        // The kernel's socket buffers hold this much, so it does not matter whether the server
        // reads it.
        let _ = stream.write_all(&more.repeat(1 << 13));
        let begun = Instant::now();
        assert!(is_closed(&mut stream), "{}", beginning.escape_ascii());
        assert!(begun.elapsed() < PATIENCE / 4, "{}", beginning.escape_ascii());
    }
    assert_eq!(log_in(&mut connect(&server), "secret"), "STORED");
}

#[test]
fn a_stranger_holds_no_more_of_a_line_than_no_user_is_charged_for() {
    let server = start(&["--auth-file", USERS]);
    let mut stream = connect(&server);
    let beginning = [&b"*2\r\n$4\r\nAUTH\r\n$12000\r\n"[..], &[b'a'; 9000]].concat();
    stream.write_all(&beginning).expect("there is room");
    let begun = Instant::now();
    assert!(is_closed(&mut stream) && begun.elapsed() < PATIENCE / 4);
}

#[test]
fn strangers_have_ten_seconds_and_users_as_long_as_they_like() {
    let server = start(&["--auth-file", USERS]);
    let [mut silent, mut busy, mut user] = [(); 3].map(|()| connect(&server));
    assert_eq!(log_in(&mut user, "secret"), "STORED");
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE && busy.write_all(b"get a\r\n").is_ok() {
        std::thread::sleep(Duration::from_millis(100));
    }
    let seconds = begun.elapsed().as_secs();
    assert!((9..15).contains(&seconds), "a stranger who talks stays for {seconds} s");
    assert!(is_closed(&mut silent));
    user.write_all(b"mn\r\n").expect("it is open");
    user.read_exact(&mut [0; 6]).expect("the end of STORED, and MN");
}

#[test]
fn who_logs_out_has_ten_seconds_from_then_on() {
    let server = start(&["--auth-file", USERS]);
    let mut client = connect(&server);
    let mut say = |line: &[u8], reply: &[u8]| {
        client.write_all(line).expect("it is open");
        let mut replied = vec![0; reply.len()];
        client.read_exact(&mut replied).expect("an answer");
        assert_eq!(replied, reply);
    };
    say(b"*3\r\n$4\r\nAUTH\r\n$5\r\nalice\r\n$6\r\nsecret\r\n", b"+OK\r\n");
    std::thread::sleep(Duration::from_secs(3));
    say(b"*1\r\n$5\r\nRESET\r\n", b"+RESET\r\n");
    let begun = Instant::now();
    assert!(is_closed(&mut client));
    let seconds = begun.elapsed().as_secs();
    assert!((9..15).contains(&seconds), "closed {seconds} s after it has logged out");
}

#[test]
fn a_crowd_of_strangers_makes_room_for_users() {
    let server = start(&["--auth-file", USERS, "-c", "40"]);
    let mut unauthenticated = Vec::new();
    for _ in 0..200 {
        unauthenticated.push(connect(&server));
        if unauthenticated.len() % 20 == 0 {
            // A crowd that comes at once may fill the node until the first have left.
            let begun = Instant::now();
            while log_in(&mut connect(&server), "secret") != "STORED" {
                assert!(begun.elapsed() < PATIENCE / 4, "no user beside {}", unauthenticated.len());
            }
        }
    }
    assert!(is_closed(&mut unauthenticated[0]), "the first one had to go");
}

#[test]
fn who_guesses_is_refused_even_when_right() {
    let server = start(&["--auth-file", USERS]);
    let mut stream = connect(&server);
    let mut guess = |password: &str| {
        let reply = log_in(&mut stream, password);
        if reply == "CLIENT" {
            stream.read_exact(&mut [0; 31]).expect("the rest of the line");
        }
        reply
    };
    for _ in 0..40 {
        assert_eq!(guess("outdated"), "CLIENT");
    }
    for number in 1..16 {
        assert_eq!(guess(&number.to_string()), "CLIENT");
    }
    assert_eq!(guess("secret"), "CLIENT");
}

#[test]
fn who_guesses_and_runs_keeps_nobody_out_of_the_unix_socket() {
    let port = free_port();
    let socket = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("logins.{port}"));
    let path = socket.to_str().expect("UTF-8");
    let server = start(&["--auth-file", USERS, "--unix-socket", path]);
    for number in 0..400 {
        let mut stream = connect(&server);
        let guess = format!("set a 0 0 9\r\nalice {number:03}\r\n");
        stream.write_all(guess.as_bytes()).expect("there is room");
        // Its end is a reset: from then on the socket has no peer.
        socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("it is open");
    }
    let mut local = UnixStream::connect(&socket).expect("the server listens there, too");
    assert_eq!(log_in(&mut local, "secret"), "STORED");
}

#[test]
fn the_users_are_read_again_unless_they_are_wrong() {
    let path: PathBuf = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reloaded.users");
    guard_users();
    // What an earlier run has left may be a pipe.
    let _ = fs::remove_file(&path);
    fs::copy(USERS, &path).expect("with its permissions");
    let file = path.to_str().expect("UTF-8");
    let server = Server::listening(&["--cores", "2", "-m", "64", "--auth-file", file]);
    let refusals = || server.log().matches("keeping the previous users").count();
    let reload = |users: &str| {
        fs::write(&path, users).expect("it is ours");
        server.signal("HUP");
    };
    let welcomes = |password: &str| log_in(&mut connect(&server), password) == "STORED";
    let comes_to = |password: &str| {
        let begun = Instant::now();
        while !welcomes(password) {
            assert!(begun.elapsed() < PATIENCE, "{password} is not accepted");
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    let mut user = connect(&server);
    assert_eq!(log_in(&mut user, "secret"), "STORED");
    reload("alice:second\n");
    comes_to("second");
    assert!(!welcomes("secret"));
    user.write_all(b"mn\r\n").expect("who is in stays");
    let before = refusals();
    reload("alice\n");
    wait_for("the file to be refused", || refusals() > before);
    assert!(welcomes("second"), "a wrong file changes nothing");
    fs::remove_file(&path).expect("it is ours");
    assert!(
        Command::new("mkfifo").args(["-m", "600"]).arg(&path).status().expect("mkfifo").success()
    );
    let before = refusals();
    server.signal("HUP");
    wait_for("the pipe to be refused", || refusals() > before);
    assert!(welcomes("second"), "nor does a pipe to which nobody writes");
}

#[test]
fn nobody_waits_while_many_users_are_read_again() {
    let path: PathBuf = Path::new(env!("CARGO_TARGET_TMPDIR")).join("many.users");
    guard_users();
    fs::copy(USERS, &path).expect("with its permissions");
    let server = start(&["--auth-file", path.to_str().expect("UTF-8")]);
    let mut many: String = (0..60_000).map(|user| format!("u{user}:{user}\n")).collect();
    many += "alice:second\n";
    fs::write(&path, many).expect("it is ours");
    server.signal("HUP");
    let (mut stream, begun, mut replies) = (connect(&server), Instant::now(), 0);
    while log_in(&mut stream, "second") != "STORED" {
        stream.read_exact(&mut [0; 31]).expect("the rest of the line");
        assert!(begun.elapsed() < PATIENCE, "the new users are not read");
        replies += 1;
    }
    assert!(replies > 50, "only {replies} answers while the file was read");
}

#[test]
fn who_asks_for_the_cluster_without_a_login_is_told_how_to_give_one() {
    let server = start(&["--auth-file", USERS]);
    let address = server.address().to_string();
    let output = ringlane()
        .args(["cluster", "status", "--address", &address])
        .output()
        .expect("the binary is built by cargo");
    let line = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(!output.status.success() && line.contains("--login-file"), "{line}");
}

#[test]
fn a_password_on_the_command_line_is_that_of_the_user_default() {
    let server = start(&["--requirepass", "-a:b"]);
    let mut stream = connect(&server);
    let auth = |password: &str| format!("*2\r\n$4\r\nAUTH\r\n$4\r\n{password}\r\n");
    let (get, quit) = ("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "*1\r\n$4\r\nQUIT\r\n");
    let said = [get, &auth("-a:c"), &auth("-a:b"), get, quit].concat();
    stream.write_all(said.as_bytes()).expect("it reads");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("it answers");
    let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, ["-NOAUTH", "-WRONGPASS", "+OK", "$-1", "+OK"]);
    for flags in [&["--requirepass", ""][..], &["--requirepass", "x", "--auth-file", USERS]] {
        let server = ringlane().arg("check").args(flags).output();
        let said = String::from_utf8(server.expect("it starts").stderr).expect("it is text");
        assert!(said.contains("--requirepass") && said.lines().count() == 1, "{said}");
    }
}
