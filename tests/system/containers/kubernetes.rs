//! The Helm chart under real kubelets (`kubernetes.sh`), with the image of the Containerfile and the commands
//! of docs/start/kubernetes.md. Clients write through the Service. After each act, `holdfast status` must be
//! OK again and all acknowledged writes there, without any command but `helm upgrade`. Root only.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_harness::background_writers::{BackgroundWriters, Written};
use holdfast_harness::book::pages;
use holdfast_harness::cluster::text_of;
use holdfast_harness::machines::lan::enter_network;
use holdfast_harness::machines::procedure::shell_blocks;
use holdfast_harness::router::Router;
use holdfast_test_support::needs::{cannot_run, require_programs};
use holdfast_test_support::wait::wait_for;
use serde_json::Value;

use super::{IMAGE, Podman, TURN};

const PAGES: [&str; 3] = ["start/kubernetes", "operations/kubernetes", "operations/runbook/majority-lost"];
/// The same image under another name, for an upgrade.
const NEWER_IMAGE: &str = "localhost/holdfast:newer";
/// All machines share the processors and the memory of this one.
const VALUES: &str = "localhost/holdfast,resources.requests.cpu=20m,resources.requests.memory=10Mi";
const UPGRADE: &str = "helm upgrade shop configs/helm/holdfast --reuse-values --timeout 4m";
const PODS: &str = "--selector app.kubernetes.io/name=holdfast";
/// Kubernetes waits up to minutes before it starts a container again that has crashed.
const LONG: Duration = Duration::from_secs(300);

#[test]
fn timed_a_replica_set_heals_and_scales_under_real_kubelets() {
    let _turn = TURN.lock();
    let mut release = Release::install(3, ",oneMachine=true");
    release.lose_the_masters_volume();
    release.scale_up_and_down();
    release.mistype_a_setting();
    release.lose_two_volumes();
}

#[test]
#[ignore = "third tier: ten minutes"]
fn timed_no_acknowledged_write_is_lost_whatever_happens_under_real_kubelets() {
    let _turn = TURN.lock();
    let mut release = Release::install(5, "");
    release.act("the master's pod is deleted", |it| it.run(&format!("kubectl delete pod {}", it.master())));
    release.act("all pods are deleted", |it| it.run(&format!("kubectl delete pod {PODS}")));
    release.act("a drain", |it| {
        let machine = it.machine_of(&it.master());
        it.run(&format!("kubectl drain {machine} --timeout 2m; kubectl uncordon {machine}"));
    });
    release.cut_the_masters_power();
    release.lose_the_masters_volume();
    release.scale_up_and_down();
    release.act("an upgrade", |it| it.run(&format!("{UPGRADE} --wait --set image={NEWER_IMAGE}")));
    release.mistype_a_setting();
    release.kill_the_master_behind_a_sidecar();
    release.change_both_secrets();
    release.run_out_of_memory();
    release.lose_two_volumes();
}

#[test]
#[ignore = "third tier: it starts another Kubernetes"]
fn timed_a_sharded_cluster_heals_under_real_kubelets() {
    let _turn = TURN.lock();
    let mut release = Release::install(3, ",replicaSet=");
    release.lose_the_masters_volume();
    let refusal = release.kubernetes.run(&format!("{UPGRADE} --set masters=2")).expect_err("it is refused");
    assert!(refusal.contains("holdfast cluster remove"), "{refusal}");
    let refusal = release.kubernetes.run(&format!("{UPGRADE} --set masters=4")).expect_err("it is refused");
    let add = &refusal[refusal.find("kubectl exec").expect("a command")..];
    let add = add.lines().next().expect("a line");
    release.act("a further shard", |it| {
        it.run(&format!("{UPGRADE} --set masters=4,addByHand=true"));
        let master = add.split_whitespace().last().expect("an address");
        for command in [add.to_owned(), format!("{} --replica-of {master}", add.replace("shop-6", "shop-7"))]
        {
            wait_for(&command, LONG, || it.kubernetes.run(&command).err());
        }
        it.run("kubectl rollout status statefulset/shop --timeout=10m");
        it.separate_copies();
        it.run("kubectl exec shop-0 -- holdfast cluster rebalance");
    });
}

/// A running Kubernetes. It ends with this.
struct Kubernetes(PathBuf);

impl Kubernetes {
    fn start(machines: usize) -> Self {
        require_programs(&["podman", "containerd", "runc"]);
        let podman = Podman::with_image();
        let images = podman.folder.join("images.tar").display().to_string();
        podman.run(&["podman", "tag", IMAGE, NEWER_IMAGE]);
        podman.run(&["podman", "save", "--multi-image-archive", "--output", &images, IMAGE, NEWER_IMAGE]);
        let kubernetes = Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join("kubernetes"));
        // The first removes the leftovers of a test that was killed.
        for args in [&["down"][..], &["up", &images, &machines.to_string()], &["volumes", "8"]] {
            kubernetes.script(args).unwrap_or_else(cannot_run);
        }
        kubernetes
    }

    fn script(&self, args: &[&str]) -> Result<String, String> {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut command = Command::new(repository.join("tests/system/containers/kubernetes.sh"));
        let output = command.arg(&self.0).args(args).current_dir(repository).output().expect("it starts");
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        } else {
            Err(text_of(&output))
        }
    }

    /// Runs shell commands in the repository.
    fn run(&self, commands: &str) -> Result<String, String> {
        self.script(&["run", "bash", "-euo", "pipefail", "-c", commands])
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = "kubectl get pods,jobs,pvc -o wide; for pod in $(kubectl get pods -o name); do echo --- $pod; kubectl logs --tail 25 $pod || true; done";
            println!("{}", self.run(logs).unwrap_or_else(|text| text));
        }
        if let Err(text) = self.script(&["down"]) {
            eprintln!("Kubernetes may still run: {text}");
        }
    }
}

/// The release `shop`, and what its clients have written.
struct Release {
    kubernetes: Kubernetes,
    service: SocketAddr,
    password: String,
    written: Vec<Written>,
}

impl Release {
    /// Starts Kubernetes, moves this thread into its network, and installs the chart with further values.
    fn install(machines: usize, values: &str) -> Self {
        let began = Instant::now();
        let kubernetes = Kubernetes::start(machines);
        let pid = std::fs::read_to_string(kubernetes.0.join("pid")).expect("it runs");
        enter_network(&format!("/proc/{}/ns/net", pid.trim())).expect("root may enter it");
        let unknown = ([0, 0, 0, 0], 0).into();
        let mut release = Self { kubernetes, service: unknown, password: String::new(), written: Vec::new() };
        let commands = shell_blocks(pages(&PAGES), "Kubernetes").remove(0);
        release.run(&commands.replace("registry.example.com/holdfast", &format!("{VALUES}{values}")));
        let service =
            release.ask("kubectl get service shop -o jsonpath={.spec.clusterIP}:{.spec.ports[0].port}");
        (release.service, release.password) =
            (service.parse().expect("an address"), release.password_of("holdfast"));
        release.wait_until_well();
        println!("Kubernetes and holdfast ran after {:.0?}", began.elapsed());
        release
    }

    fn ask(&self, commands: &str) -> String {
        self.kubernetes.run(commands).unwrap_or_else(|text| panic!("{commands}: {text}"))
    }

    fn run(&self, commands: &str) {
        self.ask(commands);
    }

    fn password_of(&self, secret: &str) -> String {
        self.ask(&format!("kubectl get secret {secret} -o jsonpath={{.data.password}} | base64 -d"))
    }

    fn machine_of(&self, pod: &str) -> String {
        self.ask(&format!("kubectl get pod {pod} -o jsonpath={{.spec.nodeName}}"))
    }

    /// The nodes, if all is OK.
    fn status(&self) -> Result<Vec<Value>, String> {
        let status = self.kubernetes.run("kubectl exec shop-0 -- holdfast status --json")?;
        let status: Value = serde_json::from_str(&status).expect("it is JSON");
        Ok(status["nodes"].as_array().expect("nodes").clone())
    }

    /// The pod of a master.
    fn master(&self) -> String {
        let master =
            self.wait_until_well().into_iter().find(|node| node["role"] == "master").expect("a master");
        let ip =
            master["address"].as_str().and_then(|address| address.strip_suffix(":7000")).expect("an address");
        self.ask(&format!("kubectl get pods {PODS} --field-selector status.podIP={ip} -o jsonpath={{.items[0].metadata.name}}"))
    }

    /// Waits until all pods are ready and up to date, and are all the members. Returns those.
    fn wait_until_well(&self) -> Vec<Value> {
        let counts = "kubectl get statefulset shop -o 'jsonpath={.spec.replicas} {.status.replicas} {.status.readyReplicas} {.status.updatedReplicas}'";
        let mut nodes = Vec::new();
        wait_for("all to be well", LONG, || {
            let counts = self.ask(counts);
            nodes = match self.status() {
                Ok(nodes) => nodes,
                Err(text) => return Some(text),
            };
            (counts != vec![nodes.len().to_string(); 4].join(" "))
                .then(|| format!("{} members, pods: {counts}", nodes.len()))
        });
        nodes
    }

    /// A restarted pod may come to the machine of its own replica. Follows the remedy that `status` prints.
    fn separate_copies(&self) {
        let says = |problem: &Value, text| problem["what"].as_str().is_some_and(|what| what.contains(text));
        wait_for("each shard to be on two machines", LONG, || {
            let text = self.status().err()?;
            let status: Value =
                serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_default();
            let problems = status["problems"].as_array().cloned().unwrap_or_default();
            let are_all_of_places = problems.iter().all(|problem| says(problem, "two copies on machine"));
            for step in problems
                .first()
                .filter(|_| are_all_of_places)
                .and_then(|it| it["remedy"].as_array())
                .into_iter()
                .flatten()
            {
                let step = step.as_str().expect("a text");
                let command =
                    format!("kubectl exec shop-0 -- {}", &step[step.find("holdfast ").expect("a command")..]);
                wait_for(&command, LONG, || self.kubernetes.run(&command).err());
                // The copy of these few keys takes a moment.
                std::thread::sleep(Duration::from_secs(10));
            }
            Some(text)
        });
    }

    fn router(&self, timeout: Duration) -> Router {
        let mut router = Router::of(&[self.service], Some(&self.password));
        router.set_timeout(timeout);
        router
    }

    /// Lets clients write before, during and after `act`, and checks all writes so far.
    fn act(&mut self, what: &str, act: impl FnOnce(&Self)) {
        let writers = BackgroundWriters::start_with(|| self.router(Duration::from_secs(1)), 1, what);
        writers.wait_for_more(100);
        let began = Instant::now();
        act(self);
        self.wait_until_well();
        let took = began.elapsed();
        writers.wait_for_more(100);
        let written = writers.stop();
        let Written { count, longest_gap, failures, errors, .. } = &written;
        println!(
            "{what}: OK after {took:.0?}; {count} writes, the longest wait {longest_gap:.1?}, {failures} failed, {errors:?}"
        );
        self.written.push(written);
        for written in &self.written {
            assert_eq!(written.lost_seen_by(self.router(LONG)), Vec::<String>::new(), "after {what}");
        }
    }

    /// Kills these pods at once, and deletes their volumes.
    fn lose_volumes(&self, pods: &str) {
        self.run(&format!(
            "for pod in {pods}; do kubectl delete pvc data-$pod --wait=false; done
            # Only the processes of this Kubernetes are visible here.
            for pod in {pods}; do grep -lsz ^POD_NAME=$pod$ /proc/[0-9]*/environ || true; done | cut -d / -f 3 | xargs kill -KILL
            kubectl delete pod {pods} --grace-period=1"
        ));
    }

    fn lose_the_masters_volume(&mut self) {
        let master = self.master();
        self.act("a lost volume", |it| it.lose_volumes(&master));
    }

    fn lose_two_volumes(&mut self) {
        let recovery = shell_blocks(pages(&PAGES), "Two lost volumes").remove(0);
        let refusal =
            self.kubernetes.run(&format!("{UPGRADE} --set recover=shop-9")).expect_err("it is refused");
        assert!(refusal.contains("must name a pod"), "{refusal}");
        self.act("two lost volumes", |it| {
            it.lose_volumes("shop-1 shop-2");
            for pod in ["shop-1", "shop-2"] {
                wait_for("the empty pod to say what to do", LONG, || {
                    let said = it.kubernetes.run(&format!("kubectl exec {pod} -- holdfast status"));
                    Some(said.expect_err("it has joined"))
                        .filter(|text| !text.contains("holdfast cluster recover"))
                });
            }
            let said = it.ask(&recovery);
            assert!(said.contains("The old metadata is kept"), "{said}");
        });
        self.act("a rollback to the recovery", |it| {
            let refusal =
                it.kubernetes.run("helm rollback shop").expect_err("it would split the replica set");
            assert!(refusal.contains("has data, too"), "{refusal}");
        });
    }

    fn scale_up_and_down(&mut self) {
        let scaling = shell_blocks(pages(&PAGES), "Scaling").remove(0);
        let first_pods =
            |it: &Self| it.ask("kubectl get pods shop-0 shop-1 shop-2 -o jsonpath={..metadata.uid}");
        let before = first_pods(self);
        self.act("3 to 5 members", |it| it.run(&scaling));
        assert_eq!(self.wait_until_well().len(), 5);
        let ip = self.ask("kubectl get pod shop-4 -o jsonpath={.status.podIP}");
        self.run(&format!("REDISCLI_AUTH={} redis-cli -e -h {ip} -p 7000 cluster failover", self.password));
        wait_for("the last pod to be the master", LONG, || Some(self.master()).filter(|pod| pod != "shop-4"));
        self.act("5 to 3 members", |it| it.run(&scaling.replace("members=5", "members=3")));
        assert_eq!(self.wait_until_well().iter().filter(|node| node["votes"] == true).count(), 3);
        assert_eq!(first_pods(self), before, "scaling has restarted a pod");
    }

    fn mistype_a_setting(&mut self) {
        self.act("a mistyped setting", |it| {
            let refusal = it.kubernetes.run(&format!("{UPGRADE} --set 'config=maxmemroy 1gb'"));
            assert!(refusal.as_ref().is_err_and(|text| text.contains("maxmemroy")), "{refusal:?}");
        });
    }

    fn cut_the_masters_power(&mut self) {
        let machine = self.machine_of(&self.master());
        self.act("a power cut", |it| {
            it.kubernetes.script(&["off", &machine[1..]]).expect("it is off");
            let writers = BackgroundWriters::start_with(|| it.router(Duration::from_secs(1)), 1, "meanwhile");
            writers.wait_for_more(100);
            writers.stop();
            it.kubernetes.script(&["on", &machine[1..]]).expect("it starts");
        });
    }

    /// An application with the proxy as its sidecar waits in BRPOP while the master's process is killed.
    fn kill_the_master_behind_a_sidecar(&mut self) {
        let steps = shell_blocks(pages(&PAGES), "Add the proxy");
        self.act("a secret for proxies", |it| it.run(&steps[0]));
        // The image has no other program than holdfast, so the application is `holdfast cli`.
        let cli = format!("holdfast cli --port 6379 --password {}", self.password);
        self.run(&format!(
            "kubectl create deployment web --image {IMAGE} -- {cli} brpop jobs 0; {}",
            steps[1]
        ));
        let on_a_member = format!("kubectl exec shop-0 -- {cli}");
        wait_for("the application to wait for a job", LONG, || {
            Some(self.ask(&format!("{on_a_member} info clients")))
                .filter(|it| !it.contains("blocked_clients:1"))
        });
        let pod = self.ask(
            "kubectl get pods --selector app=web --sort-by .metadata.creationTimestamp -o name | tail -n 1",
        );
        // `holdfast cli` ends if its connection is closed, and Kubernetes would then restart it.
        let restarts = format!("kubectl get {pod} -o jsonpath={{.status.containerStatuses[0].restartCount}}");
        let (before, master) = (self.ask(&restarts), self.master());
        self.act("a killed master", |it| {
            it.run(&format!("(grep -lsz ^POD_NAME={master}$ /proc/[0-9]*/environ || true) | cut -d / -f 3 | xargs kill -KILL"));
        });
        assert_eq!(self.ask(&restarts), before, "the application's connection was closed");
        self.run(&format!("{on_a_member} lpush jobs mail"));
        wait_for("the application to get its job", LONG, || {
            let log = self
                .kubernetes
                .run(&format!("kubectl logs {pod} -c holdfast; kubectl logs {pod} -c holdfast --previous"));
            Some(log.unwrap_or_else(|text| text)).filter(|log| !log.contains("mail"))
        });
        self.run("kubectl delete deployment web");
    }

    fn change_both_secrets(&mut self) {
        let steps = shell_blocks(pages(&PAGES), "Changing the password");
        let refusal =
            self.kubernetes.run(&format!("{UPGRADE} --set secret=other")).expect_err("it is refused");
        assert!(refusal.contains("set previousSecret=holdfast"), "{refusal}");
        self.act("new secrets beside the old ones", |it| it.run(&steps[0]));
        let mut with_old_password = self.router(LONG);
        self.password = self.password_of("holdfast-2");
        self.act("only the new secrets", |it| it.run(&steps[1]));
        let reply = with_old_password.call(&["GET", "key"]);
        assert!(
            format!("{reply:?}").contains("WRONGPASS") || format!("{reply:?}").contains("NOAUTH"),
            "{reply:?}"
        );
        self.act("a rollback to both secrets", |it| it.run("helm rollback shop --wait"));
    }

    fn run_out_of_memory(&mut self) {
        self.act("a lower memory limit", |it| {
            it.run(&format!("{UPGRADE} --wait --set resources.limits.memory=200Mi"))
        });
        for said in ["kubectl logs shop-0", "kubectl exec shop-0 -- holdfast status"].map(|it| self.ask(it)) {
            assert!(said.contains("memory limit"), "{said}");
        }
        self.act("out of memory", |it| {
            let (mut client, value, mut number) = (it.router(Duration::from_secs(5)), "x".repeat(5 << 20), 0);
            let of_pods = |field| it.ask(&format!("kubectl get pods {PODS} -o jsonpath={{..{field}}}"));
            wait_for("most pods to crash again and again", LONG, || {
                number += 1;
                let reply = client.call(&["SET", &format!("large:{number}"), &value]);
                let restarts = of_pods("restartCount");
                let crashing = restarts.split(' ').filter(|count| !["0", "1"].contains(count)).count();
                (crashing < 2).then(|| format!("{reply:?}, restarts: {restarts}"))
            });
            assert!(of_pods("lastState.terminated.reason").contains("OOMKilled"));
            it.run(&format!("{UPGRADE} --no-hooks --set resources.limits.memory=2Gi"));
        });
    }
}
