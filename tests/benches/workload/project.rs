//! Measures how deploys of a single-host Compose project affect its clients. The project has a web service that takes
//! 15 s to start, and a PostgreSQL database.

mod visitors;

use std::{collections::BTreeMap, env, fs, thread::sleep, time::Duration};

use postroad_test_support::{
    bench::report::{Report, Table},
    debian::debian_root,
    engines::{EngineEnv, engine::compose_tool, image::Image},
    programs,
    releases::Release,
    skip::note,
};
use serde_json::{Value, json};

use self::visitors::Visit;

const WAIT_GOAL_SECONDS: f64 = 0.2;

/// Both durations are shorter than their defaults. The start period outlasts the first interval of a `healthcheck`.
const SETTINGS: &str = "--on ams-1 --port 80 --prove-after 10 --health-start-period 45";

/// Requests continue for this long after the command, so that they also cover the shutdown of the old container.
const AFTERWARDS: Duration = Duration::from_secs(15);

/// The application stores the body of a POST, reads the table for a GET, and responds with its version.
const APPLICATION: &str = "import functools, psycopg2, time
VERSION = open('/version', 'rb').read()
time.sleep(86400 if VERSION == b'stuck' else 15)
@functools.cache
def cursor():
    connection = psycopg2.connect(host='db', user='postgres')
    connection.autocommit = True
    return connection.cursor()
def application(request, respond):
    if request['REQUEST_METHOD'] == 'POST':
        cursor().execute('insert into notes values (%s)', [request['wsgi.input'].read().decode()])
    else:
        cursor().execute('select count(*) from notes')
    respond('200 OK', [('Content-Length', str(len(VERSION)))])
    return [VERSION]
";

/// With `--preload`, gunicorn listens only once the application has started.
const GUNICORN: &str = "exec gunicorn --preload --workers 2 --bind 0.0.0.0:80 shop";

const POSTGRES: &str = "export PATH=$(echo /usr/lib/postgresql/*/bin):$PATH; chown postgres /data; chmod 700 /data
as='setpriv --reuid postgres --regid postgres --clear-groups'
if [ ! -e /data/PG_VERSION ]; then
    $as initdb -D /data
    echo 'host all all all trust' >>/data/pg_hba.conf
    echo 'create table notes (note text)' | $as postgres --single -D /data postgres
fi
exec $as postgres -D /data -h '*' -k /tmp";

/// This nginx resolves `web` only once, on startup.
const NGINX: &str = "daemon off;
events {}
http { access_log off; server { listen 80; location / { proxy_pass http://web; } } }
";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// The requests go to `web`.
    Plain,
    /// `web` also has a `healthcheck`, with the default interval.
    Healthcheck,
    /// The requests go to the project's own nginx.
    Nginx,
}

impl Layout {
    const ALL: [Self; 3] = [Self::Plain, Self::Healthcheck, Self::Nginx];

    const fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Healthcheck => "healthcheck",
            Self::Nginx => "nginx",
        }
    }
}

/// A deploy, and the expected final state of its rollout.
struct Change {
    name: &'static str,
    version: &'static str,
    state: &'static str,
}

const CHANGES: [Change; 2] = [
    Change { name: "good", version: "2", state: "done" },
    Change { name: "never starts", version: "stuck", state: "rolled-back" },
];

/// One workload of the project.
struct Shop<'a> {
    env: &'a EngineEnv,
    name: String,
    layout: Layout,
    starts_first: bool,
}

impl Shop<'_> {
    fn site(&self) -> String {
        format!("{}.test", self.name)
    }

    /// Writes the project's file with this version of `web`, and returns its path.
    fn write(&self, version: &str) -> String {
        let mut services = json!({
            "db": {
                "image": "postgres:15",
                "restart": "unless-stopped",
                "volumes": ["database:/data"],
                "healthcheck": { "test": "pg_isready -h 127.0.0.1", "interval": "5s", "start_period": "2m" },
            },
            "web": {
                "image": format!("shop:{version}"),
                "restart": "unless-stopped",
                "depends_on": { "db": { "condition": "service_healthy" } },
            },
        });
        if self.starts_first {
            services["web"]["deploy"] = json!({ "update_config": { "order": "start-first" } });
        }
        if self.layout == Layout::Healthcheck {
            let check = "import urllib.request; urllib.request.urlopen('http://127.0.0.1/')";
            services["web"]["healthcheck"] = json!({ "test": ["CMD", "python3", "-c", check] });
        }
        if self.layout == Layout::Nginx {
            services["nginx"] = json!({ "image": "nginx:1", "restart": "unless-stopped", "depends_on": ["web"] });
        }
        let directory = self.env.hosts.path(&self.name);
        let path = directory.join("compose.yaml");
        fs::create_dir_all(&directory).unwrap();
        fs::write(&path, json!({ "services": services, "volumes": { "database": {} } }).to_string()).unwrap();
        path.display().to_string()
    }

    #[track_caller]
    fn cli(&self, verb: &str, flags: &str) {
        self.env.hosts.cli(0, &format!("workload {verb} {} {flags}", self.name)).done();
    }

    fn add(&self) {
        let service = if self.layout == Layout::Nginx { "nginx" } else { "web" };
        let file = self.write("1");
        self.cli("add", &format!("--compose {file} --service {service} --url http://{} {SETTINGS}", self.site()));
        self.cli("wait", "--timeout 300");
        self.env.eventually("the first version responds", || {
            let site = self.site();
            self.env.hosts.networks().on(0, move || visitors::fetch(&site, "POST")).is_ok()
        });
    }

    /// Returns the final state of the rollout, and what the clients observed.
    fn deploy(&self, change: &Change) -> (String, Vec<Visit>) {
        let line = format!("workload set {} --compose {} --timeout 300", self.name, self.write(change.version));
        let (output, visits) = visitors::during(self.env.hosts.networks(), &self.site(), || {
            let output = self.env.hosts.cli(0, &line);
            sleep(AFTERWARDS);
            output
        });
        let Some(state) = output.json["data"]["rollout"]["state"].as_str() else {
            panic!("{line} did not start a rollout: {}", output.text);
        };
        // A deploy that does nothing would meet every goal.
        if self.starts_first {
            let serving = visits.iter().rev().find_map(|visit| visit.page.as_deref().ok());
            assert_eq!((state, serving), (change.state, Some("2")), "{line}: {}\n{}", output.text, self.env.logs());
        }
        (state.to_owned(), visits)
    }
}

/// Starts one host that is the ingress and has all images.
fn start_host(release: Release) -> Option<EngineEnv> {
    programs::find(&["mmdebstrap"])?;
    compose_tool()?;
    let mut env = EngineEnv::new(1)?;
    env.hosts.programs[0] = release.program();
    env.configure(0, "[http]\nlisten = \"0.0.0.0:80\"\n");
    env.start_fleet();

    let debian = |name: &str, packages: &str| Image::of_root(name, fs::read(debian_root(packages)).unwrap());
    env.load(&debian("postgres:15", "postgresql").script(POSTGRES).set("StopSignal", json!("SIGINT")));
    let nginx = debian("nginx:1", "nginx").layer(&[("/site.conf", NGINX)]);
    env.load(&nginx.script("exec nginx -c /site.conf").set("StopSignal", json!("SIGQUIT")));
    let python = debian("python:3", "gunicorn,python3-psycopg2").script(GUNICORN);
    for version in ["1", "2", "stuck"] {
        let files = [("/shop.py", APPLICATION), ("/version", version)];
        env.load(&python.renamed(&format!("shop:{version}")).layer(&files));
    }
    Some(env)
}

/// Counts the failures by method and error.
fn count_failures(visits: &[Visit]) -> BTreeMap<String, usize> {
    let mut failures: BTreeMap<String, usize> = BTreeMap::new();
    for visit in visits {
        if let Err(error) = &visit.page {
            *failures.entry(format!("{}: {error}", visit.method)).or_default() += 1;
        }
    }
    failures
}

/// Runs both deploys in each layout, and prints their table.
fn measure(report: &mut Report, env: &EngineEnv, part: &str, title: &str, starts_first: bool) {
    let mut table = Table::new(["layout and deploy", "requests", "longest wait", "at", "failed", "rollout"]);
    let mut rows = Vec::new();
    let mut longest_wait = 0.0_f64;
    let mut failed_by_change = [0; CHANGES.len()];
    for layout in Layout::ALL {
        let shop = Shop { env, name: format!("{part}-{}", layout.name()), layout, starts_first };
        shop.add();
        for (index, change) in CHANGES.iter().enumerate() {
            let (state, visits) = shop.deploy(change);
            let slowest =
                visits.iter().max_by_key(|visit| visit.wait).expect("at least one request should have been sent");
            let wait = slowest.wait.as_secs_f64();
            let failures = count_failures(&visits);
            let failed: usize = failures.values().sum();
            failed_by_change[index] += failed;
            if change.state == "done" {
                longest_wait = longest_wait.max(wait);
            }
            rows.push(json!({
                "layout": layout.name(), "deploy": change.name, "requests": visits.len(),
                "longest_wait_seconds": wait, "failed": failed, "failures": failures, "rollout": state,
            }));
            table.row([
                format!("{}, {}", layout.name(), change.name),
                visits.len().to_string(),
                format!("{wait:.2} s"),
                format!("{:.1} s", slowest.began.as_secs_f64()),
                failed.to_string(),
                state,
            ]);
        }
        shop.cli("stop", "");
    }
    report.part(part, &format!("\nDeploys of a project on one host, {title}"), &table, Value::Array(rows));
    if starts_first {
        let [in_good, in_stuck] = failed_by_change;
        report.goal("the longest wait in a good deploy", longest_wait, WAIT_GOAL_SECONDS, " s");
        report.goal("failed requests in good deploys", in_good as f64, 0.0, "");
        report.goal("failed requests in deploys that never start", in_stuck as f64, 0.0, "");
    }
}

/// A quick run includes only the deploys that have goals.
pub(crate) fn run(is_quick: bool) {
    let Some(env) = start_host(Release::This) else { return };
    let mut report = Report::default();
    measure(&mut report, &env, "with-key", "with `order: start-first`", true);
    if !is_quick {
        measure(&mut report, &env, "without-key", "without `order: start-first`", false);
        drop(env);
        if env::var_os("POSTROAD_RELEASES").is_none() {
            note("POSTROAD_RELEASES is not set to a directory with the binary of release 0.3.0");
        } else if let Some(env) = start_host(Release::Fourth) {
            measure(&mut report, &env, "previous", "with release 0.3.0", false);
        }
    }
    report.finish();
}
