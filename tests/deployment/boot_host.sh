#!/bin/bash
# Boots the host 10.0.0.$n with systemd. It runs inside the sandbox, whose user and installation the host gets a copy of.
host=h${n:?}
mkdir -p "/data/$host"/{upper,work,root}
cd "/data/$host" || exit
mount -t overlay overlay -o lowerdir=/base,upperdir=upper,workdir=work root
cp -a --parents /opt/oarlock /home/reader /srv/wheels root
systemd-id128 new >root/etc/machine-id
echo "$host" >root/etc/hostname
echo "127.0.0.1 localhost $host" >root/etc/hosts

ip netns add "$host"
ip link add "$host" type veth peer name eth0 netns "$host"
ip link set "$host" master lan up
ip -n "$host" address add "10.0.0.$n/24" dev eth0
ip -n "$host" link set eth0 up
ip -n "$host" link set lo up

for group in /sys/fs/cgroup/{unified,systemd}/"$host"; do
  mkdir "$group"
  echo 0 >"$group/cgroup.procs"
done
mkdir ssd
SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --boot --directory root --machine "$host" --register=no \
  --keep-unit --network-namespace-path "/run/netns/$host" --bind "$PWD/ssd:/mnt/ssd" \
  --resolv-conf=off --link-journal=no --console=read-only
