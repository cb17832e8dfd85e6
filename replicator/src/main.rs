//! `replicator`: the daemon of one node, and the commands that prepare and read its pool.
#![forbid(unsafe_code)]

use clap::Parser as _;
use replicator::arguments::{Action, Arguments, PoolAction};
use replicator::config::{Config, ConfigError, Settings, parse_cluster};
use replicator::daemon;
use replicator::diagnostics::RECENT_LOG;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use types::PoolId;
use uuid::Uuid;

fn main() -> ExitCode {
    let cli = Arguments::parse();
    let result = match cli.command {
        Some(Action::Pool(PoolAction::Init { pool, cluster, force, if_needed })) => {
            init_pool(&pool, &cluster, force, if_needed)
        }
        Some(Action::Pool(PoolAction::Wipe { pool, cluster })) => wipe_pool(&pool, &cluster),
        Some(Action::Pool(PoolAction::Offline(tool))) => tool.run().map_err(Into::into),
        Some(Action::Preflight(options)) => options.run().map_err(Into::into),
        None => configure(cli.config, cli.settings).map_err(Into::into).and_then(serve),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("replicator: {}", sentence(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

fn configure(file: Option<PathBuf>, flags: Settings) -> Result<Config, ConfigError> {
    let file = file.map_or_else(|| Ok(Settings::default()), |path| Settings::read(&path))?;
    flags.or(file).check()
}

fn serve(config: Config) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(&config.log)?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Reporting a failed write would panic if standard error is a file on a full disk.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr.and(|| &RECENT_LOG))
        .init();
    // Set before any other thread starts, so that all inherit it. Otherwise a thread could be
    // throttled on the writeback of a volume that in turn waits for that thread.
    if let Err(error) = hostio::process::io_flusher() {
        tracing::warn!(%error, "cannot set PR_SET_IO_FLUSHER: writeback may deadlock under memory pressure");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("control")
        .enable_all()
        .build()?;
    let result = runtime.block_on(daemon::run(config));
    // A blocked system call must not keep the process from ending.
    runtime.shutdown_background();
    Ok(result?)
}

fn init_pool(
    pool: &std::path::Path,
    cluster: &str,
    force: bool,
    if_needed: bool,
) -> anyhow::Result<()> {
    let cluster = parse_cluster(cluster)?;
    if if_needed && let Some(id) = data::existing_pool(pool, cluster)? {
        println!("pool {id} of cluster {cluster} is on {} already", pool.display());
        return Ok(());
    }
    let id = PoolId(Uuid::new_v4());
    data::init_pool(pool, cluster, id, force)?;
    println!("pool {id} of cluster {cluster} is ready on {}", pool.display());
    Ok(())
}

fn wipe_pool(pool: &std::path::Path, cluster: &str) -> anyhow::Result<()> {
    match data::wipe_pool(pool, parse_cluster(cluster)?)? {
        Some(id) => println!("pool {id} on {} is wiped", pool.display()),
        None => println!("{} holds no pool", pool.display()),
    }
    Ok(())
}

/// Formats the error and its causes, omitting causes that an earlier message already includes.
fn sentence(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}
