//! Stands in for every command, probe and hook of a compared pod. It reports to the comparison, and follows its orders.

mod view;

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::{env, process, thread};

use anyhow::{Context, Result, bail};
use compare::{CALL, DIRECTOR_ADDRESS, Facts, Hello, ID_VARIABLE, Message, Order, PAUSE, receive, send};
use nix::sys::signal::{SigSet, Signal};

fn main() -> Result<()> {
    let mut arguments = env::args();
    let name = arguments.next().unwrap_or_default();
    if name == PAUSE {
        return pause();
    }

    let id = env::var(ID_VARIABLE).context("this program only runs in the pods of `cargo xtask compare`")?;
    if name == CALL {
        process::exit(call(id, arguments.next().unwrap_or_default(), view::process())?);
    }

    run(id)
}

/// Reaps orphans, as the first process of a shared PID namespace must.
fn pause() -> Result<()> {
    SigSet::all().thread_block()?;
    while SigSet::all().wait()? == Signal::SIGCHLD {
        while nix::sys::wait::wait().is_ok() {}
    }

    Ok(())
}

fn connect(id: String, call: Option<String>, facts: Facts) -> Result<TcpStream> {
    let stream = TcpStream::connect(DIRECTOR_ADDRESS).context("cannot reach the node")?;
    send(&stream, &Hello { id, call, created: view::creation_ticks()?, facts })?;
    Ok(stream)
}

/// Reports a probe or hook, and returns its exit code.
fn call(id: String, field: String, facts: Facts) -> Result<i32> {
    match receive(&mut BufReader::new(connect(id, Some(field), facts)?))? {
        Order::Exit(code) => Ok(code),
        order => bail!("a call cannot follow {order:?}"),
    }
}

fn run(id: String) -> Result<()> {
    // Read first, because it includes the inherited signal mask.
    let process = view::process();
    SigSet::all().thread_block()?;
    println!("started");

    let stream = connect(id.clone(), None, Facts::new())?;
    let signals = stream.try_clone()?;
    thread::spawn(move || -> Result<()> {
        loop {
            let signal = SigSet::all().wait()?;
            if signal != Signal::SIGCHLD {
                send(&signals, &Message::Signal(signal.to_string()))?;
            }
        }
    });

    let mut orders = BufReader::new(&stream);
    loop {
        match receive(&mut orders)? {
            Order::Listen(port) => listen(&id, port),
            Order::Append(path) => {
                // The next view shows whether it worked.
                let _ = File::options().append(true).create(true).open(path).and_then(|mut file| file.write(b"line\n"));
            }
            Order::Describe => {
                let mut facts = view::surroundings();
                facts.extend(process.clone());
                send(&stream, &Message::View(facts))?;
            }
            Order::Exit(code) => process::exit(code),
        }
    }
}

fn listen(id: &str, port: u16) {
    // Another container of the pod may serve this port already. If none does, the probe fails.
    let Ok(listener) = TcpListener::bind(("0.0.0.0", port)) else { return };
    let case = id.split('/').next().unwrap_or_default().to_owned();

    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let case = case.clone();
            thread::spawn(move || serve(&case, &stream));
        }
    });
}

fn serve(case: &str, mut stream: &TcpStream) -> Result<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let Some(request) = lines.next() else { return Ok(()) };
    let words: Vec<&str> = request.split([' ', '/', '?']).collect();
    let [_method, "", container, field, ..] = words[..] else { bail!("unexpected request: {request}") };

    let mut facts = Facts::from([("request".to_owned(), request.clone())]);
    for line in lines {
        let (name, value) = line.split_once(':').context("invalid header")?;
        facts.entry(format!("header {}", name.to_lowercase())).or_default().push_str(value);
    }

    let code = call(format!("{case}/{container}"), field.to_owned(), facts)?;
    let status = if code == 0 { "200 OK" } else { "500 Failed" };
    Ok(stream.write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").as_bytes())?)
}
