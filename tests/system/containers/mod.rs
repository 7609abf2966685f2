//! The image, the compose file and the Helm chart, with podman. For the chart with TLS, this test starts the
//! containers as a kubelet would; `kubernetes.rs` has real ones. Root only.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use holdfast_harness::client::Client;
use holdfast_harness::cluster::text_of;
use holdfast_harness::{notices, peers, ports, web};
use holdfast_test_support::needs::{is_installed, require_programs};
use holdfast_test_support::wait::{TIMEOUT, wait_for};
use serde_json::{Value, json};

use crate::BINARY;

mod kubernetes;

/// Podman's folders are the same for all tests, so they take turns.
static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

const IMAGE: &str = concat!("localhost/holdfast:", env!("CARGO_PKG_VERSION"));
const PASSWORD: &str = r#"a 'pass"word \n for tests\"#;
const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// Enough keys that every shard gets some.
const KEYS: usize = 20;

/// A podman with a store of its own, and the image in it. Its containers and networks end with it.
struct Podman {
    folder: PathBuf,
    page_port: u16,
}

impl Podman {
    fn with_image() -> Self {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("containers");
        let podman = Self { folder, page_port: ports::free_port() };
        let path = podman.folder.display().to_string();
        // Remove the leftovers of a test that was killed.
        if podman.folder.exists() {
            podman.remove_all();
            std::fs::remove_dir_all(&podman.folder).expect("it can be removed");
        }
        // As little as possible is asked of the machine: no systemd, no higher limits.
        let engine = format!(
            "[containers]\ndefault_ulimits = ['nofile=4096:4096', 'nproc=4096:4096']\ncgroups = 'no-conmon'\nlog_driver = 'k8s-file'\n\
             [engine]\nruntime = 'runc'\ncgroup_manager = 'cgroupfs'\nevents_logger = 'none'\ntmp_dir = '/run/holdfast-test/podman'\n\
             [network]\nnetwork_backend = 'netavark'\nnetwork_config_dir = '{path}/networks'\n"
        );
        let storage = format!(
            "[storage]\ndriver = 'overlay'\ngraphroot = '{path}/store'\nrunroot = '/run/holdfast-test/store'\n\
             [storage.options.overlay]\nskip_mount_home = 'true'\n"
        );
        std::fs::create_dir_all(&podman.folder).expect("a folder");
        std::fs::write(podman.folder.join("containers.conf"), engine).expect("a file");
        std::fs::write(podman.folder.join("storage.conf"), storage).expect("a file");
        let context = format!("{path}/context");
        podman.run(&[".ci/package", "image", BINARY, &context]);
        podman.run(&["podman", "build", "--isolation", "chroot", "--tag", IMAGE, &context]);
        podman
    }

    /// Runs a program in the repository.
    fn try_run<W: AsRef<str>>(&self, args: &[W]) -> Result<String, String> {
        let output = Command::new("env")
            .args(args.iter().map(AsRef::as_ref))
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
            .env("CONTAINERS_CONF", self.folder.join("containers.conf"))
            .env("CONTAINERS_STORAGE_CONF", self.folder.join("storage.conf"))
            .envs([("HOLDFAST_SECRET", SECRET), ("HOLDFAST_PASSWORD", PASSWORD)])
            .env("HOLDFAST_PROXY_SECRET", "a secret of the proxies")
            .env("HOLDFAST_PAGE_PORT", self.page_port.to_string())
            .output()
            .expect("env starts");
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        } else {
            Err(text_of(&output))
        }
    }

    fn run<W: AsRef<str> + std::fmt::Debug>(&self, args: &[W]) -> String {
        self.try_run(args).unwrap_or_else(|text| panic!("{args:?}: {text}"))
    }

    fn remove_all(&self) {
        for args in [
            &["podman", "rm", "--all", "--force", "--time", "0"][..],
            &["podman", "network", "prune", "--force"],
        ] {
            if let Err(text) = self.try_run(args) {
                eprintln!("{args:?}: {text}");
            }
        }
    }

    /// The clients' addresses of these containers.
    fn addresses(&self, names: &[String]) -> Vec<SocketAddr> {
        let format = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}:7000";
        names
            .iter()
            .map(|name| self.run(&["podman", "inspect", format, name]).parse().expect("an address"))
            .collect()
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = "for one in $(podman ps --all --format {{.Names}}); do echo --- $one; podman logs --tail 20 $one 2>&1; done";
            println!("{:#?}", self.try_run(&["sh", "-c", logs]).map(|text| println!("{text}")));
        }
        self.remove_all();
    }
}

/// Waits until one of the nodes gives this answer for each key. `options` are those of redis-cli.
fn wait_for_keys(nodes: &[SocketAddr], options: &[&str], command: &str, wanted: &str) {
    for key in 0..KEYS {
        let ask = |node: &SocketAddr| {
            let mut cli = Command::new("timeout");
            cli.args(["5", "redis-cli", "-h", &node.ip().to_string(), "-p", &node.port().to_string()]);
            cli.args(options).args(command.replace('#', &key.to_string()).split(' '));
            text_of(&cli.env("REDISCLI_AUTH", PASSWORD).output().expect("redis-cli is installed"))
        };
        wait_for(command, TIMEOUT, || {
            // Stops at the first node that gives the answer.
            let others = nodes.iter().map(|node| Some(ask(node)).filter(|reply| reply.trim() != wanted));
            others.collect::<Option<Vec<_>>>().map(|replies| format!("{replies:?}"))
        });
    }
}

/// Writes, lets `replace` kill and start all containers, and finds the writes at new addresses.
fn replace_all(podman: &Podman, names: &[String], options: &[&str], replace: impl FnOnce()) {
    let old = podman.addresses(names);
    wait_for_keys(&old, options, "SET before:# kept", "OK");
    let began = Instant::now();
    replace();
    let (started, new) = (began.elapsed(), podman.addresses(names));
    assert!(old.iter().zip(&new).all(|(old, new)| old != new), "{old:?} became {new:?}");
    wait_for_keys(&new, options, "SET after:# new", "OK");
    println!(
        "containers were replaced after {started:.1?}, all shards took writes after {:.1?}",
        began.elapsed()
    );
    wait_for_keys(&new, options, "GET before:#", "kept");
    for node in new {
        wait_for("/readyz", TIMEOUT, || {
            Some(web::curl(&[&format!("{}:9000/readyz", node.ip())]))
                .filter(|answer| answer.0 != 200)
                .map(|answer| answer.1)
        });
    }
}

fn compose(podman: &Podman) {
    let compose = |args: &[&str]| {
        podman.run(
            &[&["podman-compose", "--project-name", "try", "--file", "configs/container/compose.yaml"], args]
                .concat(),
        );
    };
    let up = |says: &str| {
        compose(&["up", "--detach"]);
        let code = podman.run(&["podman", "wait", "try_create_1"]);
        let log = podman.run(&["podman", "logs", "try_create_1"]);
        assert!(code == "0" && log.contains(says), "{log}");
    };
    up("any 1 machine may fail");
    assert!(web::get(podman.page_port, "/").1.contains("<title>holdfast"));
    let names = ["a1", "b1", "c1", "a2", "b2", "c2"].map(|name| format!("try_{name}_1"));
    replace_all(podman, &names, &[], || {
        podman.run(&["podman", "rm", "--all", "--force", "--time", "0"]);
        up("nothing was changed");
    });
}

/// The compose file of a replica set: any member forwards clients to the master, and names the master on its
/// Sentinel port. The host's port belongs to the proxy, so it outlasts any member.
fn compose_replica_set(podman: &Podman) {
    let port = ports::free_port();
    let up = format!(
        "HOLDFAST_SERVICE_PORT={port} podman-compose --project-name set --file configs/container/replica-set.yaml up --detach"
    );
    podman.run(&up.split(' ').collect::<Vec<_>>());
    let code = podman.run(&["podman", "wait", "set_create_1"]);
    assert_eq!(code, "0", "{}", podman.run(&["podman", "logs", "set_create_1"]));
    wait_for_keys(&[([127, 0, 0, 1], port).into()], &[], "SET before:# kept", "OK");
    let status = ["--env=HOLDFAST_PASSWORD", "set_b_1", "holdfast", "status", "--host=c"];
    // podman's name server reloads whenever a container ends, as `create` has just done, and a lookup then
    // fails in one of several ways. Other tests can slow the disk down. Any other error fails the test.
    wait_for("status to say OK", TIMEOUT, || {
        let error = podman.try_run(&[&["podman", "exec"], &status[..]].concat()).err()?;
        let passing = ["failed to lookup address information", "its disk is slow"];
        assert!(passing.iter().any(|cause| error.contains(cause)), "{error}");
        Some(error)
    });
    podman.run(&["podman", "rm", "--force", "--time", "0", "set_a_1"]);
    wait_for_keys(&[([127, 0, 0, 1], port).into()], &[], "GET before:#", "kept");
    let other = podman.addresses(&["set_b_1".to_owned()])[0].ip();
    wait_for_keys(&[(other, 6379).into()], &[], "GET before:#", "kept");
    let mut sentinel = Client::connect(SocketAddr::new(other, 26379)).expect("a connection");
    let named = sentinel.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]).flat();
    assert!(["b 6379", "c 6379"].contains(&&*named), "{named}");
}

/// By default the chart has one service over three members.
fn chart_of_replica_set(podman: &Podman, helm: &str) {
    let objects = chart(podman, helm, "--is-upgrade=false", "members=3");
    // The last service is the clients'.
    let of_kind =
        |kind: &str| objects.iter().rfind(|object| object["kind"] == kind).expect("it is in the chart");
    let (service, members) = (&of_kind("Service")["spec"], &of_kind("StatefulSet")["spec"]);
    assert_eq!(
        service["ports"],
        json!([{"name": "redis", "port": 6379}, {"name": "sentinel", "port": 26379}])
    );
    assert_eq!(
        (&service["selector"], &members["replicas"]),
        (&members["selector"]["matchLabels"], &json!(3))
    );
    let container = &members["template"]["spec"]["containers"][0];
    assert_eq!(container["readinessProbe"]["httpGet"]["path"], "/rollout");
    assert!(members["template"]["spec"]["affinity"]["podAntiAffinity"].is_object());
    assert!(container["lifecycle"]["preStop"]["sleep"]["seconds"].as_u64() > Some(0));
    let config = settings_of(of_kind("StatefulSet"));
    assert_eq!(settings_of(job(&objects, "check-settings")), config);
    assert!(config.contains("\nreplica-set \"main\"\nservice-port 6379\nsentinel-port 26379\n"), "{config}");
    assert!(of_kind("NetworkPolicy").to_string().contains(r#"{"port":6379},{"port":26379}"#));
    let create = container_of(job(&objects, "create"), &[]).join(" ");
    assert!(create.matches(":7000").count() == 3 && !create.contains("--replicas"), "{create}");
    // Kubernetes refuses to change a job.
    let newer = chart(podman, helm, "--is-upgrade=false", "image=localhost/holdfast:newer");
    for name in ["create", "check-settings", "shrink", "check-restart"] {
        assert_ne!(job(&newer, name)["metadata"]["name"], job(&objects, name)["metadata"]["name"]);
    }
}

/// With `proxy.secret` the members accept proxies, and the sidecar gets no other secret.
fn chart_of_proxy(podman: &Podman, helm: &str) {
    let objects = chart(podman, helm, "--is-upgrade=false", "proxy.secret=new,proxy.previousSecret=old");
    let of_kind = |kind: &str| objects.iter().find(|it| it["kind"] == kind).expect("it is in the chart");
    let variables = &of_kind("StatefulSet")["spec"]["template"]["spec"]["containers"][0]["env"];
    for (name, secret) in [("HOLDFAST_PROXY_SECRET", "new"), ("HOLDFAST_PROXY_SECRET_PREVIOUS", "old")] {
        let wanted =
            json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": "proxy-secret"}}});
        assert!(variables.as_array().expect("variables").contains(&wanted), "{variables}");
    }
    assert!(of_kind("NetworkPolicy").to_string().contains(r#"{"port":26379},{"port":17000}"#));
    let patch = of_kind("ConfigMap")["data"]["patch"].as_str().expect("a text");
    assert!(patch.contains("--member=shop-2.default.svc:17000"), "{patch}");
    assert!(patch.matches("secretKeyRef").count() == 1 && patch.contains("key: proxy-secret"), "{patch}");
}

fn job<'o>(objects: &'o [Value], name: &str) -> &'o Value {
    let has_name =
        |object: &&Value| object["metadata"]["name"].to_string().contains(&format!("shop-{name}-"));
    objects.iter().find(has_name).expect(name)
}

/// The configuration file of an object's pods.
fn settings_of(object: &Value) -> &str {
    object["spec"]["template"]["metadata"]["annotations"]["holdfast/conf"].as_str().expect("a file")
}

/// With `standby.from` or `standby.to` the chart runs the service, with each cluster's TLS options.
fn chart_of_standby(podman: &Podman, helm: &str) {
    for (side, wanted) in [
        (
            "from",
            "--from=far:7000 --to=OWN --from-user=standby --user=standby --cacert=/tls/ca.crt --from-tls",
        ),
        ("to", "--from=OWN --to=far:7000 --from-user=standby --user=standby --from-cacert=/tls/ca.crt --tls"),
    ] {
        let values = format!("tlsSecret=tls,standby.tls=true,standby.{side}=far:7000");
        let objects = chart(podman, helm, "--is-upgrade=false", &values);
        let service =
            objects.iter().find(|object| object["kind"] == "Deployment").expect("it is in the chart");
        let own = [0, 1, 2].map(|pod| format!("shop-{pod}.shop-nodes.default.svc:7000")).join(",");
        let run = container_of(service, &[]).join(" ").replace(&own, "OWN");
        assert!(run.ends_with(&format!("standby follow {wanted}")), "{run}");
    }
}

/// The objects of the chart, for the release `shop` in the namespace `default`.
fn chart(podman: &Podman, helm: &str, option: &str, values: &str) -> Vec<Value> {
    let values = format!("--set=image=localhost/holdfast,{values}");
    podman.run(&[helm, "lint", "--strict", "configs/helm/holdfast", &values]);
    let text = podman.run(&[
        helm,
        "template",
        "shop",
        "configs/helm/holdfast",
        "--namespace=default",
        option,
        &values,
    ]);
    // Python's YAML module is installed as a dependency of podman-compose.
    let to_json = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.argv[1]))))";
    serde_json::from_str(&podman.run(&["/usr/bin/python3", "-c", to_json, &text])).expect("it is JSON")
}

/// The end of `podman run` for the container of a pod: its variables, its image and its arguments. `fields`
/// are what Kubernetes would know of the pod.
fn container_of(object: &Value, fields: &[(&str, &str)]) -> Vec<String> {
    let container = &object["spec"]["template"]["spec"]["containers"][0];
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let expanded = |text: String, known: &[(String, String)]| {
        known.iter().fold(text, |text, (name, value)| text.replace(&format!("$({name})"), value))
    };
    // Kubernetes gives an empty value for a label that the pod lacks.
    let no_zone = ("metadata.labels['topology.kubernetes.io/zone']", "");
    let fields = [fields, &[("cluster-secret", SECRET), ("password", PASSWORD), no_zone]].concat();
    let mut known = Vec::new();
    for variable in container["env"].as_array().expect("variables") {
        let from = &variable["valueFrom"];
        let value = match from["fieldRef"]["fieldPath"].as_str().or(from["secretKeyRef"]["key"].as_str()) {
            Some(field) => fields.iter().find(|(name, _)| *name == field).expect(field).1.to_owned(),
            None => expanded(text(&variable["value"]), &known),
        };
        known.push((text(&variable["name"]), value));
    }
    let arguments =
        container["args"].as_array().expect("arguments").iter().map(|word| expanded(text(word), &known));
    let variables = known.iter().map(|(name, value)| format!("--env={name}={value}"));
    variables.chain([text(&container["image"])]).chain(arguments).collect()
}

fn pods(podman: &Podman, helm: &str) {
    let objects =
        chart(podman, helm, "--is-upgrade=false", "replicaSet=,tlsSecret=tls,environmentSecret=aws");
    let of_kind =
        |kind: &str| objects.iter().find(|object| object["kind"] == kind).expect("it is in the chart");
    assert_eq!(of_kind("PodDisruptionBudget")["spec"]["maxUnavailable"], 1);
    let is_for_bus = |rule: &&Value| rule["ports"].to_string().contains("17000");
    let rules = of_kind("NetworkPolicy")["spec"]["ingress"].as_array().expect("rules");
    let may_use_bus: Vec<&Value> = rules.iter().filter(is_for_bus).map(|rule| &rule["from"]).collect();
    assert_eq!(may_use_bus, [&json!([{"podSelector": of_kind("StatefulSet")["spec"]["selector"]}])]);
    assert!(
        rules.iter().all(|rule| rule["from"][0].is_object() && rule["ports"][0].is_object()),
        "{rules:?}"
    );
    let config = podman.folder.join("config");
    std::fs::create_dir_all(&config).expect("a folder");
    let text = settings_of(of_kind("StatefulSet"));
    std::fs::write(config.join("holdfast.conf"), text).expect("a file");
    holdfast_harness::certificates::make_certificates(&config);
    let shown = config.display().to_string();
    podman.run(&[
        "sh",
        "-c",
        "cd \"$0\" && mv node.crt tls.crt && mv node.key tls.key && chmod a+rX . *",
        &shown,
    ]);
    podman.run(&["podman", "network", "create", "--subnet", "10.89.77.0/24", "pods"]);
    let run = |options: &str, mounts: &[String], container: Vec<String>| {
        let usual =
            format!("podman run --network=pods --read-only --read-only-tmpfs=false --cap-drop=ALL {options}");
        podman.run(&[&usual.split(' ').map(str::to_owned).collect::<Vec<_>>(), mounts, &container].concat())
    };
    let names: Vec<String> = (0..6).map(|number| format!("shop-{number}")).collect();
    assert_eq!(of_kind("StatefulSet")["spec"]["replicas"], names.len());
    let start_all = |hosts: [u8; 6]| {
        for (number, (name, host)) in names.iter().zip(hosts).enumerate() {
            let (ip, machine, all) =
                (format!("10.89.77.{host}"), format!("machine-{}", number % 3), "shop-nodes.default.svc");
            let fields = [("status.podIP", &*ip), ("metadata.name", name), ("spec.nodeName", &machine)];
            let options = format!(
                "--detach --name={name} --ip={ip} --network-alias={name}.default.svc --network-alias={name}.{all}"
            );
            let mounts = [format!("{name}:/data"), format!("{shown}:/config:ro"), format!("{shown}:/tls:ro")];
            run(
                &options,
                &mounts.map(|mount| format!("--volume={mount}")),
                container_of(of_kind("StatefulSet"), &fields),
            );
        }
    };
    start_all([101, 102, 103, 104, 105, 106]);
    let authority = format!("--volume={shown}/ca.crt:/tls/ca.crt:ro");
    let created = run("--rm", std::slice::from_ref(&authority), container_of(job(&objects, "create"), &[]));
    assert!(created.contains("any 1 machine may fail"), "{created}");
    let plain =
        Client::connect(podman.addresses(&names)[0]).and_then(|mut client| client.try_call(&["PING"]));
    assert!(plain.is_err(), "a port is without TLS: {plain:?}");
    let upgrade = chart(podman, helm, "--is-upgrade", "replicaSet=,tlsSecret=tls");
    let mounts = ["config", "tls"].map(|folder| format!("--volume={shown}:/{folder}:ro"));
    let checked = run("--rm", &mounts, container_of(job(&upgrade, "check-settings"), &[]));
    assert!(checked.contains("the settings are valid"), "{checked}");
    let check = [
        &["podman", "run", "--rm", "--network=pods", &authority].map(str::to_owned),
        &container_of(job(&upgrade, "check-restart"), &[])[..],
    ]
    .concat();
    wait_for("the check to allow the upgrade", TIMEOUT, || match podman.try_run(&check) {
        Ok(text) if text.contains("may be restarted in this order") => None,
        other => Some(format!("{other:?}")),
    });
    // First all nodes get unused addresses. Then each gets the previous address of another node.
    for hosts in [[111, 112, 113, 114, 115, 116], [112, 113, 114, 115, 116, 111]] {
        replace_all(podman, &names, &["--tls", "--insecure"], || {
            podman.run(&["podman", "rm", "--all", "--force", "--time", "0"]);
            start_all(hosts);
        });
    }
}

#[test]
fn timed_all_containers_are_replaced_at_once_and_serve_their_data_at_new_addresses() {
    let helm = peers::installed("helm", "helm").display().to_string();
    let helm = if is_installed(&helm) { helm } else { "helm".to_owned() };
    assert!(rustix::process::geteuid().is_root(), "only root may run these containers");
    require_programs(&["podman", "podman-compose", "runc", &helm]);
    let _turn = TURN.lock();
    let podman = Podman::with_image();
    let (unstarted, copy) =
        (podman.run(&["podman", "create", "--network=none", IMAGE]), podman.folder.join("doc"));
    podman.run(&[
        "podman",
        "cp",
        &format!("{unstarted}:/usr/share/doc/holdfast"),
        &copy.display().to_string(),
    ]);
    podman.run(&["podman", "rm", "--volumes", &unstarted]);
    notices::assert_complete(&copy);
    chart(&podman, &helm, "--is-upgrade=false", "replicaSet=,replicas=2");
    chart_of_replica_set(&podman, &helm);
    chart_of_proxy(&podman, &helm);
    chart_of_standby(&podman, &helm);
    compose_replica_set(&podman);
    podman.remove_all();
    compose(&podman);
    podman.remove_all();
    pods(&podman, &helm);
}
