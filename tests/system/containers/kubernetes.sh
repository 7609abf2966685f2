#!/bin/bash
# A real Kubernetes on this machine, cut off from every network, with holdfast's image. Needs root. Pulls nothing.
#
#     kubernetes.sh FOLDER up IMAGES [MACHINES]   starts it, with 3 machines by default; IMAGES is a file of `podman save`
#     kubernetes.sh FOLDER run COMMAND...         runs kubectl, helm or a client where the API, the Services and their names are reached
#     kubernetes.sh FOLDER volumes COUNT          makes more volumes, which any machine can use
#     kubernetes.sh FOLDER off N | on N           cuts the power of machine N; starts it again
#     kubernetes.sh FOLDER down                   stops everything, and deletes the state
#
# .ci/install installs the programs. It needs cgroup v1. NetworkPolicies are accepted, but not enforced.
#
# The control plane has its own network, mount, process and cgroup namespaces, and each machine has its own within those. So the end of one
# process ends all, and nothing stays in the host's mounts or firewall. The cgroups are made below the caller's own.
set -euo pipefail
[ $# -ge 2 ] || { sed -n 's/^#     /usage: /p' "$0" >&2; exit 2; }
self=$(realpath "$0"); mkdir -p "$1"; D=$(realpath "$1"); verb=$2; shift 2
export KUBECONFIG=$D/kubeconfig KUBECACHEDIR=$D/cache HELM_CACHE_HOME=$D/cache CNI_PATH=${CNI_PATH:-/usr/lib/cni}
peers=${HOLDFAST_PEERS:-/opt/holdfast-peers}; export PATH=$peers/kubernetes/bin:$peers/helm/bin:$PATH
controllers="cpu cpuacct cpuset memory devices freezer blkio pids systemd"

wait_for() { local end=$((SECONDS + $1)); shift; until "$@" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || { echo "gave up: $*; see $D/log" >&2; return 1; }; sleep 0.5; done; }
start() { local name=$1; shift; "$@" >>"$D/log/$name" 2>&1 & }
# The child of unshare. Until the process has become unshare, it has other children, which end at once.
first_child() { local child; [ "$(cat "/proc/$1/comm")" = unshare ] || return 1; read -r child _ <"/proc/$1/task/$1/children" || true; [ -n "$child" ] && echo "$child"; }
inside() { nsenter --target "$(cat "$D/pid")" --net --mount --pid --uts --cgroup --wd="$PWD" "$@"; }
enter_cgroups() { # NAME: moves this shell one level down, and prints where to
    for c in $controllers; do
        local own; own=/sys/fs/cgroup/$c$(awk -F: -v c="$c" '$2 ~ "(^|[,=])" c "(,|$)" {print $3}' /proc/self/cgroup)
        mkdir -p "$own/$1"
        [ "$c" != cpuset ] || for f in cpus mems; do cat "$own/cpuset.$f" >"$own/$1/cpuset.$f"; done
        echo $$ >"$own/$1/cgroup.procs"; echo "$own/$1"
    done
}
own_mounts() { # in new namespaces: what Kubernetes writes to fixed paths goes to memory
    mount -t sysfs sysfs /sys; mount -t tmpfs tmpfs /sys/fs/cgroup
    for c in $controllers; do mkdir "/sys/fs/cgroup/$c"; mount -t cgroup -o "${c/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$c"; done
    for d in /run /var/lib /var/log; do mount -t tmpfs tmpfs $d; done
    ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward
}
proxy() { start "proxy-$1" kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --hostname-override "$1" --cluster-cidr 10.244.0.0/16 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0; }
pause_image() { # the process that holds a pod's namespaces: one layer, in the format of `docker save`
    local t=$D/pause; mkdir -p "$t"
    echo '#include <signal.h>
          #include <unistd.h>
          static void end(int s) { _exit(0); }
          int main(void) { signal(SIGTERM, end); signal(SIGINT, end); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }' | gcc -static -Os -x c -o "$t/pause" -
    tar -C "$t" --numeric-owner -cf "$t/layer.tar" pause
    echo "{\"architecture\":\"$(dpkg --print-architecture)\",\"os\":\"linux\",\"config\":{\"Entrypoint\":[\"/pause\"],\"User\":\"65535:65535\"},
      \"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"sha256:$(sha256sum <"$t/layer.tar" | cut -c-64)\"]}}" >"$t/config.json"
    echo '[{"Config":"config.json","RepoTags":["localhost/pause:1.0.0"],"Layers":["layer.tar"]}]' >"$t/manifest.json"
    tar -C "$t" -cf "$D/pause.tar" manifest.json config.json layer.tar; rm -r "$t"
}

case $verb in
up)
    [ ! -e "$D/pid" ] || { echo "run down first" >&2; exit 2; }
    [ -d /sys/fs/cgroup/memory ] || { echo "this needs cgroup v1: boot with systemd.unified_cgroup_hierarchy=0" >&2; exit 2; }
    machines=${2:-3}; echo "$machines" >"$D/machines"; rm -rf "$D/log"; mkdir -p "$D"/{log,volumes}
    pause_image; cp "$1" "$D/holdfast.tar"
    openssl genrsa -out "$D/accounts.key" 2048 2>/dev/null
    token=$(openssl rand -hex 16); echo "$token,admin,admin,system:masters" >"$D/tokens"
    echo "---
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: c}}], users: [{name: c, user: {token: '$token'}}],
  clusters: [{name: c, cluster: {server: 'https://10.99.0.1:6443', insecure-skip-tls-verify: true}}]}" >"$KUBECONFIG"
    setsid "$self" "$D" _enter-control </dev/null >>"$D/log/control" 2>&1 &
    wait_for 60 first_child $!; first_child $! >"$D/pid"
    wait_for 90 test -e "$D/api-is-up"
    for n in $(seq "$machines"); do "$self" "$D" on "$n"; done
    "$self" "$D" volumes 8
    for n in $(seq "$machines"); do wait_for 90 inside kubectl wait --for condition=Ready "node/m$n"; done
    wait_for 60 inside kubectl get serviceaccount default
    echo "up after $SECONDS s" ;;
_enter-control)
    enter_cgroups "k8s-$$" >"$D/cgroups"
    exec unshare --net --mount --pid --uts --ipc --cgroup --fork --mount-proc "$self" "$D" _control ;;
_control)
    own_mounts; hostname control
    # The kubelet would change these for the whole kernel. It finds files that already say what it wants.
    for s in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do echo "$s"; done >"$D/sysctls"
    printf 'nameserver 10.99.0.1\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n' >/run/resolv.conf
    mount --bind /run/resolv.conf /etc/resolv.conf
    ip link add lan type bridge; ip addr add 10.99.0.1/24 dev lan; ip link set lan address 02:00:00:00:00:01 up; ip route add 10.96.0.0/16 dev lan
    start etcd etcd --data-dir /run/etcd
    start api kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir /run/api --advertise-address 10.99.0.1 --token-auth-file "$D/tokens" \
        --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer test --service-account-key-file "$D/accounts.key" \
        --service-account-signing-key-file "$D/accounts.key" --kubelet-preferred-address-types InternalIP --enable-priority-and-fairness=false
    wait_for 80 kubectl get --raw /readyz
    start controllers kube-controller-manager --kubeconfig "$KUBECONFIG" --flex-volume-plugin-dir /run/volume-plugins --leader-elect=false --secure-port 0 --service-account-private-key-file "$D/accounts.key" --root-ca-file /run/api/apiserver.crt
    start scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    # Answers are kept for 30 s, as in an installation by kubeadm.
    printf '.:53 {\n errors\n kubernetes cluster.local in-addr.arpa {\n  kubeconfig %s c\n  ttl 30\n }\n cache 30\n template ANY ANY invalid. {\n  rcode NXDOMAIN\n }\n}\n' "$KUBECONFIG" >/run/Corefile
    printf 'svc:53 {\n template ANY ANY {\n  rcode NXDOMAIN\n }\n}\n' >>/run/Corefile
    start dns coredns -conf /run/Corefile
    # A machine without a kubelet, so that clients reach Services from here.
    echo '{"apiVersion":"v1","kind":"Node","metadata":{"name":"control"},"spec":{"taints":[{"key":"node-role.kubernetes.io/control-plane","effect":"NoSchedule"}]},"status":{"addresses":[{"type":"InternalIP","address":"10.99.0.1"}]}}' | kubectl create -f -
    proxy control
    touch "$D/api-is-up"; while :; do sleep 1000 & wait $! || true; done ;;
on) inside "$self" "$D" _on "$1" ;;
_on)
    n=$1; setsid "$self" "$D" _enter-machine "$n" </dev/null >>"$D/log/m$n" 2>&1 &
    wait_for 60 first_child $!; first_child $! >"$D/m$n.pid"
    ip link del "m$n" 2>/dev/null || true
    ip link add "m$n" type veth peer name eth0 address "02:00:00:00:01:0$n" netns "$(cat "$D/m$n.pid")"; ip link set "m$n" master lan up
    ip route replace "10.244.$n.0/24" via "10.99.0.1$n" ;;
off) inside kill -KILL "$(cat "$D/m$1.pid")" ;;
_enter-machine)
    for c in $controllers; do echo $$ >"/sys/fs/cgroup/$c/cgroup.procs"; done
    enter_cgroups "m$1" >/dev/null
    exec unshare --net --mount --pid --uts --ipc --cgroup --fork --mount-proc "$self" "$D" _machine "$1" ;;
_machine)
    n=$1; M=$D/m$n; mkdir -p "$M/cni"; own_mounts; hostname "m$n"; mount --make-rshared /
    while IFS== read -r name value; do echo "$value" >"/run/${name//\//.}"; mount --bind "/run/${name//\//.}" "/proc/sys/$name"; done <"$D/sysctls"
    wait_for 60 ip link set eth0 up; ip addr add "10.99.0.1$n/24" dev eth0; ip route add default via 10.99.0.1
    for other in $(seq "$(cat "$D/machines")"); do [ "$other" = "$n" ] || ip route add "10.244.$other.0/24" via "10.99.0.1$other"; done
    echo "{\"cniVersion\":\"1.0.0\",\"name\":\"pods\",\"plugins\":[{\"type\":\"ptp\",\"ipam\":{\"type\":\"host-local\",\"dataDir\":\"$M/addresses\",
      \"subnet\":\"10.244.$n.0/24\",\"routes\":[{\"dst\":\"0.0.0.0/0\"}]}}]}" >"$M/cni/pods.conflist"
    cat >"$M/containerd.toml" <<END
version = 2
root = "$M/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1.0.0"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$CNI_PATH", conf_dir = "$M/cni"}
END
    cat >"$M/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.99.0.1]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
volumePluginDir: /run/volume-plugins
podLogsDir: $M/pods
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
    start "containerd-m$n" containerd --config "$M/containerd.toml"
    wait_for 30 ctr version
    for i in pause holdfast; do ctr -n k8s.io images import "$D/$i.tar"; done
    start "kubelet-m$n" kubelet --config "$M/kubelet.yaml" --kubeconfig "$KUBECONFIG" --root-dir "$M/kubelet" --cert-dir "$M/pki" --node-ip "10.99.0.1$n"
    proxy "m$n"
    while :; do sleep 1000 & wait $! || true; done ;;
volumes)
    for _ in $(seq "$1"); do
        v=$(mktemp -d "$D/volumes/XXXXXX"); chmod 755 "$v"; name=$(basename "$v")
        echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: v-${name,,}}, spec: {capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce], local: {path: '$v'},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
    done | inside kubectl create -f - >/dev/null ;;
run) inside "$@" ;;
down)
    if [ -s "$D/pid" ] && grep -qaF "$D" "/proc/$(cat "$D/pid")/cmdline" 2>/dev/null; then
        kill -KILL "$(cat "$D/pid")"; wait_for 60 test ! -e "/proc/$(cat "$D/pid")"
    fi
    [ ! -e "$D/cgroups" ] || while read -r c; do [ ! -d "$c" ] || wait_for 20 find "$c" -depth -type d -delete; done <"$D/cgroups"
    rm -rf "$D"/{pid,cgroups,machines,sysctls,api-is-up,tokens,accounts.key,kubeconfig,cache,volumes,pause.tar,holdfast.tar} "$D"/m[1-9] "$D"/m[1-9].pid ;;
*) echo "$verb: no such command" >&2; exit 2 ;;
esac
