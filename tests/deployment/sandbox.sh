#!/bin/bash
# sandbox.sh hold NAME ROOT STATE SECONDS   Holds namespaces with an overlay of ROOT, and prints the ID of their PID 1.
# sandbox.sh enter NAME PID COMMAND...      Runs a command in those namespaces, with an empty environment.
#
# The sandbox ends when its standard input closes, or after SECONDS. It then deletes its cgroups and STATE.
set -euo pipefail
mode=$1 name=$2

# The sandbox's cgroups are below the caller's, so the caller's limits still apply.
groups=()
while IFS=: read -r _ controller path; do
  controller=${controller#name=}
  groups+=("/sys/fs/cgroup/${controller:-unified}$path/$name")
done </proc/self/cgroup
join_groups() { for group in "${groups[@]}"; do echo 0 >"$group/cgroup.procs"; done; }

case $mode in
hold)
  state=$4
  mkdir "$state"
  clean_up() {
    rm -rf --one-file-system "$state"
    for _ in {1..50}; do grep -qs . "${groups[0]}/cgroup.procs" || break; sleep 0.1; done # Waits for each `enter`.
    find "${groups[@]}" -depth -type d -delete
  }
  trap clean_up EXIT
  for group in "${groups[@]}"; do
    mkdir "$group"
    for file in cpuset.cpus cpuset.mems; do [ ! -e "$group/$file" ] || cat "$group/../$file" >"$group/$file"; done
  done
  (join_groups; exec unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child bash "$0" init "${@:2}")
  ;;
init)
  [ $$ = 1 ]
  read -r pid _ </proc/self/stat # This is still the host's /proc.
  cd "$4"
  mkdir upper work root data
  mount -t overlay overlay -o "lowerdir=$3,upperdir=upper,workdir=work" root
  cd root
  mkdir old data base
  mount --bind ../data data # Docker and the hosts need a directory that is not an overlay.
  mount --bind -o ro "$3" base
  mount -t proc proc proc
  mount -t sysfs -o ro sysfs sys
  for directory in run dev sys/fs/cgroup; do mount -t tmpfs -o mode=755 tmpfs $directory; done
  cp -a /dev/{null,zero,full,random,urandom,tty,ptmx,fd,stdin,stdout,stderr} dev
  mkdir -m 1777 dev/pts dev/shm
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  while IFS=: read -r _ controller _; do
    directory=${controller#name=} && directory=sys/fs/cgroup/${directory:-unified}
    mkdir "$directory"
    case $controller in
    "") mount -t cgroup2 cgroup2 "$directory" ;;
    name=*) mount -t cgroup -o "none,$controller" cgroup "$directory" ;;
    *) mount -t cgroup -o "$controller" cgroup "$directory" ;;
    esac
  done <proc/self/cgroup
  pivot_root . old
  cd /
  PATH=/usr/sbin:/usr/bin
  umount --lazy /old
  mount --make-rshared /
  ip link set lo up
  hostname workstation
  echo "127.0.0.1 localhost workstation" >/etc/hosts
  echo "$pid"
  exec tini-static -- timeout "$5" cat
  ;;
enter)
  join_groups # This fails if the sandbox has ended, so a reused process ID is never entered.
  exec nsenter --target "$3" --mount --net --pid --uts --ipc --cgroup \
    /usr/bin/env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 "${@:4}"
  ;;
esac
