//! A simulated process of `tercet serve`. Its lives are the code that ships, and a restart stands for its `exec`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_config::Config;
use tercet_serve::{EarlierLife, Settings};
use tercet_worker::Config as WorkerConfig;
use tercet_worker::sole::Sole;
use tokio_util::sync::CancellationToken;

use super::Database;
use super::store::RemoteStore;
use crate::clients::outbox;
use crate::os::network::ip;
use crate::run::Run;
use crate::scenes::settings::Adjustment;
use crate::trace::note;
use crate::world::Action;

#[derive(Clone)]
pub(crate) struct Server {
    run: Arc<Run>,
    database: Arc<Database>,
    machine: usize,
    /// What the machine's process hands to its next life, as the text of the real variable.
    earlier: Arc<Mutex<Option<String>>>,
    adjust: Adjustment,
}

impl Server {
    pub(super) fn new(run: &Arc<Run>, database: &Arc<Database>, machine: usize) -> Self {
        Self {
            run: run.clone(),
            database: database.clone(),
            machine,
            earlier: Arc::default(),
            adjust: Arc::new(|_| {}),
        }
    }

    pub(super) fn with(self, adjust: Adjustment) -> Self {
        Self { adjust, ..self }
    }

    /// Runs one life. The earlier one is taken at once, so that every crash loses it.
    pub(crate) fn run(self, shutdown: CancellationToken) -> impl Future<Output = Result<(), String>> {
        let earlier =
            self.earlier.lock().take().map(|text| text.parse::<EarlierLife>().expect("its own text"));
        async move {
            let (scenario, grpc_listen) = (&self.run.scenario, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            let mut frontend =
                Config { has_one_database: true, grpc_listen, ..scenario.frontend_config(self.machine) };
            (self.adjust)(&mut frontend);
            let worker = scenario.worker_config(scenario.worker_machines().start);
            let settings = Settings {
                worker: WorkerConfig { grpc_listen, cluster_id: frontend.cluster_id.clone(), ..worker },
                frontend,
                outbox: outbox::of(&self.run, self.machine),
                beacon: SocketAddr::new(ip(self.machine), 0),
                bytes_max: None,
                metrics: None,
                announce: |state, _| note!("{state}"),
            };
            let sole =
                Sole::on(Arc::new(RemoteStore::new(self.database.clone(), scenario.statement_timeout)));
            let ended = Box::pin(tercet_serve::live(settings, sole, earlier, &shutdown)).await;
            let life = ended.map_err(|error| format!("{error:#}"))?;
            if !shutdown.is_cancelled() {
                *self.earlier.lock() = Some(serde_json::json!(life).to_string());
                self.run.act(self.machine, Action::Start);
            }
            Ok(())
        }
    }
}
