//! The checks for ZooKeeper. They use the servers' four-letter commands, which need no session.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

use super::report::{Level, Report};

/// The time limit for connecting to a server, and for its answer.
const TIME_LIMIT: Duration = Duration::from_secs(3);

pub(super) fn check(report: &mut Report, url: &str) {
    let servers = url.split('/').nth(2).unwrap_or_default().split(',');
    let (mut modes, mut timeouts) = (Vec::new(), BTreeSet::new());
    for server in servers {
        let has_port = server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let server = if has_port { server.to_owned() } else { format!("{server}:2181") };
        match ask(&server, "srvr") {
            Ok(answer) => modes.extend(check_server(report, &server, &answer)),
            Err(error) => {
                let advice = "Start that server, or remove it from the address.";
                report.add(Level::Warning, "connection", format_args!("{server}: {error}"), advice);
                continue;
            }
        }
        // Most servers do not allow this command, and then return none of these fields.
        let settings = ask(&server, "conf").unwrap_or_default();
        let limits =
            ["tickTime=", "minSessionTimeout=", "maxSessionTimeout="].map(|name| field(&settings, name));
        if let [Some(tick), Some(min), Some(max)] = limits {
            timeouts.insert([tick, min, max].map(str::to_owned));
        }
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == "standalone")
        || modes.iter().filter(|mode| *mode == "leader").count() > 1
    {
        report.add(
            Level::Error,
            "second-tables",
            "the servers in the address do not form one ensemble",
            "Each ensemble has separate locks. List only the servers of one ensemble.",
        );
    }
    if timeouts.len() > 1 {
        report.add(
            Level::Warning,
            "session-timeouts",
            "the servers differ in tickTime, minSessionTimeout or maxSessionTimeout",
            "A server with a lower limit can expire a session whose locks still count as held. Use the same values \
             on all servers.",
        );
    }
}

/// Checks the answer to `srvr`, and returns the server's role in its ensemble.
fn check_server(report: &mut Report, server: &str, answer: &str) -> Option<String> {
    let Some(version) = field(answer, "Zookeeper version: ") else {
        report.skipped("version", format_args!("{server} answered: {}", answer.trim()));
        return None;
    };
    let version = version.split(['-', ',']).next().unwrap_or(version);
    let mode = field(answer, "Mode: ").unwrap_or("unknown");
    report.add(Level::Ok, "version", format_args!("ZooKeeper {version} at {server}, {mode}"), "");
    if super::major_and_minor(version).is_some_and(|version| version < (3, 6)) {
        report.add(Level::Error, "version", "zklock needs ZooKeeper 3.6 or newer", "Upgrade the server.");
    }
    Some(mode.to_owned())
}

fn field<'a>(answer: &'a str, label: &str) -> Option<&'a str> {
    answer.lines().find_map(|line| line.strip_prefix(label))
}

/// Sends a four-letter command to the first address of `server` that accepts a connection.
fn ask(server: &str, command: &str) -> io::Result<String> {
    let mut connected = Err(io::ErrorKind::NotFound.into());
    for address in server.to_socket_addrs()? {
        connected = connected.or_else(|_: io::Error| TcpStream::connect_timeout(&address, TIME_LIMIT));
    }
    let mut stream = connected?;
    stream.set_read_timeout(Some(TIME_LIMIT))?;
    stream.write_all(command.as_bytes())?;
    let mut answer = String::new();
    stream.take(1 << 16).read_to_string(&mut answer)?;
    Ok(answer)
}
