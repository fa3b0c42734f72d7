//! Tests that the ACLs of an existing Redis load, and that its clients can read the replies.

use std::os::unix::fs::PermissionsExt;

use ringlane_harness::{Server, resp};

use crate::lifecycle::scratch;
use crate::rollback::run;
use crate::snapshots::text;

/// The SHA-256 digest of `abc`, from FIPS 180.
const DIGEST: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

#[test]
fn an_acl_file_of_redis_loads_with_hashes_and_commands_that_do_not_exist_here() {
    let path = scratch("redis-acl").join("users.acl");
    let file = format!(
        "user app on sanitize-payload #{DIGEST} ~app:* resetchannels +@all -debug -migrate\n\
         user default off\n"
    );
    std::fs::write(&path, file).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let server = Server::listening(&["--auth-file", text(&path)]);
    let client = &mut server.connect();
    assert!(run(client, &format!("AUTH app {DIGEST}")).starts_with("-WRONGPASS"));
    assert_eq!(run(client, "AUTH app abc"), "+OK");
    assert_eq!(run(client, "SET app:1 1"), "+OK");
    assert_eq!(run(client, "SET other 1"), "-NOPERM No permissions to access a key");
    assert_eq!(run(client, &format!("ACL SETUSER new on >abc !{DIGEST}")), "+OK");
    assert!(run(client, "AUTH new abc").starts_with("-WRONGPASS"));
    assert_eq!(run(client, "ACL SETUSER new +debug|digest"), "+OK");
    for rule in ["#abc", "-flushal"] {
        assert!(run(client, &format!("ACL SETUSER new {rule}")).starts_with("-ERR"), "{rule}");
    }
    let user = run(client, "ACL GETUSER app");
    assert!(user.starts_with(&format!("flags on passwords {DIGEST} commands +@all")), "{user}");
    assert!(user.contains(" commands +@all -debug"), "{user}");
    assert!(run(client, "ACL LIST").contains(&format!("user app on #{DIGEST} ")));
    let entry = run(client, "ACL LOG 1");
    assert!(entry.starts_with("count :1 reason auth context toplevel object"), "{entry}");
    assert!(entry.contains(" entry-id :2 timestamp-created :"), "{entry}");
    assert_eq!(run(client, "ACL SETUSER app -set"), "+OK");
    let client = &mut server.connect();
    assert_eq!(run(client, "AUTH app abc"), "+OK");
    assert!(run(client, "SET app:1 1").ends_with(" has no permissions to run the 'set' command"));
    assert_eq!(run(client, "RESET"), "+RESET");
    assert!(run(client, "EXEC").starts_with("-EXECABORT Transaction discarded because of: NOAUTH"));
}

#[test]
fn acl_save_keeps_the_users_for_acl_load_and_for_a_restart() {
    let path = scratch("acl-save").join("users.acl");
    std::fs::write(&path, "user root on >secret ~* &* +@all\n").unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let server = Server::listening(&["--auth-file", text(&path)]);
    let client = &mut server.connect();
    for line in [
        "AUTH root secret",
        "ACL SETUSER saved on >abc +ping",
        "ACL SAVE",
        "ACL SETUSER unsaved on",
        "ACL LOAD",
    ] {
        assert_eq!(run(client, line), "+OK", "{line}");
    }
    assert_eq!(run(client, "ACL USERS"), "root saved");
    let restarted = Server::listening(&["--auth-file", text(&path)]);
    assert_eq!(run(&mut restarted.connect(), "AUTH saved abc"), "+OK");

    std::fs::write(&path, "user root on +flushal\n").unwrap();
    let refusal = run(client, "ACL LOAD");
    assert!(refusal.starts_with("-ERR") && refusal.contains("wrong in line 1"), "{refusal}");
    assert_eq!(run(client, "ACL USERS"), "root saved");
}

#[test]
fn changed_permissions_apply_to_open_connections_and_the_log_names_what_was_refused() {
    let server = Server::listening(&["--requirepass", "abc", "-t", "1"]);
    let [mut admin, mut app, mut subscriber, mut queuing] = [(); 4].map(|()| server.connect());
    assert_eq!(run(&mut admin, "AUTH abc"), "+OK");
    assert!(run(&mut admin, "ACL GETUSER default").contains(DIGEST));
    assert_eq!(run(&mut admin, "ACL SETUSER app on >abc +@all ~old &news"), "+OK");
    for client in [&mut app, &mut subscriber, &mut queuing] {
        assert_eq!(run(client, "AUTH app abc"), "+OK");
    }
    run(&mut subscriber, "SUBSCRIBE news");
    assert_eq!(run(&mut queuing, "MULTI") + &run(&mut queuing, "SET old 1"), "+OK+QUEUED");
    assert_eq!(run(&mut admin, "ACL SETUSER app resetkeys resetchannels ~new"), "+OK");
    assert!(subscriber.rest().is_empty());
    assert!(run(&mut queuing, "EXEC").starts_with("-NOPERM"));
    assert_eq!(run(&mut app, "SET new 1"), "+OK");
    for (line, entry) in [
        ("SET old 1", "key context toplevel object old username app"),
        ("MSET new 1 other 1", "key context toplevel object other"),
        ("PUBLISH news 1", "channel context toplevel object news"),
        ("EVAL return(redis.call('GET','hidden')) 0", "key context lua object hidden"),
        ("AUTH nobody abc", "auth context toplevel object AUTH username nobody"),
        ("MULTI", ""),
        ("INCR queued", "key context multi object queued"),
    ] {
        run(&mut app, line);
        let log = run(&mut admin, "ACL LOG 1");
        assert!(log.contains(entry), "{line}: {log}");
    }
}

#[test]
fn a_change_of_permissions_spares_running_commands_and_binds_the_next_of_its_own_pipeline() {
    let server = Server::listening(&["--requirepass", "abc", "--cpus", "0,0"]);
    let [mut admin, mut script, mut subscriber] = [(); 3].map(|()| server.connect());
    assert_eq!(run(&mut admin, "AUTH abc"), "+OK");
    assert_eq!(run(&mut admin, "ACL SETUSER app on >abc +@all ~* &*"), "+OK");
    [&mut script, &mut subscriber].into_iter().for_each(|it| _ = run(it, "AUTH app abc"));
    run(&mut subscriber, "SUBSCRIBE news");
    let slow = "local start = os.clock() while os.clock() < start + 0.3 do end return 7";
    script.send(&resp::command(&["EVAL", slow, "1", "key"]));
    std::thread::sleep(std::time::Duration::from_millis(50));
    assert_eq!(run(&mut admin, "ACL SETUSER app -dbsize"), "+OK");
    assert_eq!(script.line(), ":7");
    assert!(run(&mut script, "DBSIZE").starts_with("-NOPERM"));
    assert_eq!(run(&mut admin, "PUBLISH news 1"), ":1");

    assert_eq!(run(&mut script, "MULTI"), "+OK");
    assert_eq!(run(&mut admin, "ACL SETUSER app -exec"), "+OK");
    assert!(run(&mut script, "EXEC").starts_with("-NOPERM"));
    assert_eq!(run(&mut script, "PING"), "+PONG", "the transaction has ended");

    script.send(b"ACL SETUSER app -@all\r\nACL SETUSER app +@all\r\nGET key\r\n");
    assert_eq!([(); 3].map(|()| script.line()[..3].to_owned()), ["+OK", "-NO", "-NO"]);
    admin.send(b"ACL SETUSER default off\r\nACL SETUSER default on\r\n");
    assert_eq!(admin.rest(), b"+OK\r\n");
}

#[test]
fn a_revoked_command_fails_in_an_open_transaction_and_ends_a_wait() {
    let server = Server::listening(&["--requirepass", "abc"]);
    let [mut admin, mut queuing, mut blocked] = [(); 3].map(|()| server.connect());
    assert_eq!(run(&mut admin, "AUTH abc"), "+OK");
    assert_eq!(run(&mut admin, "ACL SETUSER app on >abc +@all ~job* &news"), "+OK");
    [&mut queuing, &mut blocked].into_iter().for_each(|it| _ = run(it, "AUTH app abc"));
    assert_eq!(run(&mut queuing, "MULTI") + &run(&mut queuing, "CLIENT SETNAME a"), "+OK+QUEUED");
    assert_eq!(run(&mut admin, "ACL SETUSER app -client"), "+OK");
    assert!(run(&mut queuing, "EXEC").contains("NOPERM"));

    let mut block = |change: &str| {
        blocked.send(b"BLPOP jobs 0\r\n");
        server.wait_for("a blocked client", |server| {
            let watcher = &mut server.connect();
            (run(watcher, "AUTH abc") + &run(watcher, "INFO clients")).contains("blocked_clients:1")
        });
        assert_eq!(run(&mut admin, &format!("ACL SETUSER app {change}")), "+OK");
    };
    block("allkeys allchannels");
    assert_eq!(run(&mut queuing, "RPUSH jobs first"), ":1");
    assert_eq!(run(&mut queuing, "LLEN jobs"), ":0", "more rights keep a client blocked");
    block("-blpop");
    assert!(blocked.rest().ends_with(b"first\r\n"));
    assert_eq!(run(&mut admin, "RPUSH jobs second") + &run(&mut admin, "LLEN jobs"), ":1:1");
}

#[test]
fn acl_load_and_acl_save_need_a_file() {
    let server = Server::listening(&["--requirepass", "secret"]);
    let client = &mut server.connect();
    assert_eq!(run(client, "AUTH secret"), "+OK");
    for line in ["ACL LOAD", "ACL SAVE"] {
        assert!(run(client, line).contains("not configured to use an ACL file"), "{line}");
    }
}
