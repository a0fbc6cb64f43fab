//! The tutorial's setup with Django and PostgreSQL: a volume, `--build` and no standby. The host is lost 15 deploys
//! after the last backup, so the only images that survive are those in the backup.

use std::process::Command;

use postroad_test_support::{
    datacenter::{
        Datacenter, LAPTOP,
        shop::{SETUP, UNATTENDED, until_served},
    },
    programs,
    skip::skip,
};

use super::recover::{back_up, lose};

/// More revisions than a workload's history keeps.
const DEPLOYS: u32 = 15;

/// Python and PostgreSQL come from this machine's `/usr`, which keeps the images small.
const PROJECT: &str = r#"cd shop; mkdir db
base='FROM busybox
RUN ln -s usr/lib usr/lib64 / && echo postgres:x:999:999::/:/bin/sh >>/etc/passwd && mkdir /data && chown 999 /data
ENV PATH=/bin:/usr/bin:/usr/lib/postgresql/15/bin'
printf '%s\nCOPY shop.py version /\nCMD ["python3", "/shop.py"]\n' "$base" >Dockerfile
printf '%s\nCOPY start /\nCMD ["sh", "-e", "/start"]\n' "$base" >db/Dockerfile
echo 1 >version
cat >db/start <<'END'
[ -e /data/pg/PG_VERSION ] || { initdb --wal-segsize=1 -D /data/pg; echo 'host all all all trust' >>/data/pg/pg_hba.conf; }
exec postgres -D /data/pg -h '*' -k /tmp
END
cat >compose.yaml <<'END'
services:
  web: { build: ., stop_signal: SIGKILL, volumes: ["/usr:/usr:ro"], depends_on: [db] }
  db: { build: db, user: postgres, stop_signal: SIGINT, volumes: ["/usr:/usr:ro", "db:/data"] }
volumes: { db: }
END
cat >shop.py <<'END'
from pathlib import Path
from wsgiref.simple_server import make_server

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import HttpResponse
from django.urls import path

database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": "db"}
settings.configure(DATABASES={"default": database}, ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], TIME_ZONE=None)
application = get_wsgi_application()

class Order(models.Model):
    item = models.TextField()

    class Meta:
        app_label = "shop"

def orders(request):
    if Order._meta.db_table not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(Order)
    if request.method == "POST":
        Order.objects.create(item=request.POST["item"])
    items = [order.item for order in Order.objects.order_by("id")]
    return HttpResponse(f"version {Path('/version').read_text().strip()}: {items}")

urlpatterns = [path("", orders)]
make_server("", 80, application).serve_forever()
END
postroad workload add shop --compose compose.yaml --service web --port 80 --url https://shop.example.org --build --yes \
    --mount /usr=host --prove-after 0"#;

fn order(datacenter: &Datacenter, item: &str) {
    datacenter.run(LAPTOP, &format!("curl --silent --fail --data item={item} https://shop.example.org"));
}

fn recover_after_many_deploys(restic: &str) {
    let Some(found) = programs::find(&[restic, "weed", "initdb"]) else { return };
    let modules = Command::new("/usr/bin/python3").args(["-c", "import django, psycopg2"]).output();
    if !modules.is_ok_and(|output| output.status.success()) {
        skip("python3-django or python3-psycopg2 is not installed");
        return;
    }
    let Some(datacenter) = Datacenter::start(4) else { return };
    datacenter.copy_to_laptop(&found[0], "restic");
    for server in datacenter.servers() {
        datacenter.run(LAPTOP, &format!("ssh root@{server} 'install /dev/stdin /usr/bin/restic' <restic"));
    }
    println!("{}", datacenter.run("lon-1", "restic version"));
    datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED}"));
    datacenter.run(LAPTOP, PROJECT);
    until_served(&datacenter, None, "version 1: []");
    order(&datacenter, "tea");
    order(&datacenter, "rope");
    back_up(&datacenter).unwrap();

    let last = 1 + DEPLOYS;
    for version in 2..=last {
        let deploy =
            format!("cd shop; echo {version} >version; postroad workload set shop --compose compose.yaml --build");
        datacenter.run(LAPTOP, &deploy);
    }
    until_served(&datacenter, None, &format!("version {last}: ['tea', 'rope']"));
    order(&datacenter, "unsaved");

    let server = datacenter.server_of("shop");
    lose(&datacenter, &[server]);
    let ended = datacenter.attempt(LAPTOP, &format!("postroad recover harbour --off {server}=root@lon-1 {UNATTENDED}"));
    let printed = ended.printed();
    println!("{printed}");
    assert_eq!(ended.exit, Some(0), "{}", datacenter.logs());
    until_served(&datacenter, Some("lon-1"), "version 1: ['tea', 'rope']");
    // The plan may wrap anywhere, and it ends where the first step starts.
    let plan = printed.split("marking as powered off").next().unwrap();
    let words: Vec<&str> = plan.split_whitespace().map(|word| word.trim_end_matches([',', '.', ':', ')'])).collect();
    assert!(words.windows(2).any(|pair| pair == ["revision", "1"]), "the plan does not show the revision");
}

#[test]
fn site_is_restored_with_debian_restic() {
    recover_after_many_deploys("restic");
}

#[test]
fn site_is_restored_with_newest_restic() {
    recover_after_many_deploys("restic-newest");
}
