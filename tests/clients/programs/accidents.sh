#!/bin/sh
# Runs in the virtual machine of `test_kernel_limits.py`, and prints one line for each accident.
export PATH=/usr/bin:/bin HOME=/tmp LOTE_DATA_DIR=/data
tell() { name=$1; shift; echo "RESULT $name:" $("$@" 2>&1); }
run() { line=$1; shift; lote run --no-stdin "$@" -- sh -c "$line"; }
cores() { awk '/Cpus_allowed_list/ { print $2 }' "/proc/$1/status"; }
soon() { for _ in $(seq 120); do eval "$1" >/dev/null 2>&1 && return; sleep 0.5; done; }
group='/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)'

systemctl start lote
soon '[ -e /data/lote.env ]'
lote pool create main --machines --wait
tell hosts lote host list
tell taskset run 'taskset 3 nproc' --cores 1
tell memory run 'dd if=/dev/zero of=/dev/null bs=300M count=1' --memory 100M
tell shm run 'dd if=/dev/zero of=/dev/shm/a bs=1M count=300; sleep 600' --memory 100M
tell observed run 'dd if=/dev/zero of=/dev/null bs=300M count=1' --memory 100M --store r --store-in lote:observed
tell next run 'dd if=/dev/zero of=/dev/null bs=60M count=1 2>/dev/null && echo fits' --memory 100M
tell plain run "nproc; cat $group/memory.max $group/pids.max"

lote job submit --id plain --if-cut-off run -- sleep 901
soon 'pgrep -f "^sleep 901"'
plain=$(pgrep -f '^sleep 901')
lote job submit --id pinned --cores 1 -- sh -c 'setsid env -i sleep 903 & sleep 902'
soon '[ $(cores $plain) = 1 ] && pgrep -f "^sleep 903"'
tell moved cores "$plain"
lote job cancel pinned
soon '[ $(cores $plain) = 0-1 ]'
tell back cores "$plain"
tell daemon pgrep -f '^sleep 903'

systemctl kill --kill-who=main -s KILL lote
rm /data/lote.env
systemctl restart lote
soon '[ -e /data/lote.env ]'
tell restarted run 'taskset 3 nproc' --cores 1
tell survived cat "/proc/$plain/comm"

# With Yama's scope 1, an ordinary user may trace only descendants, and processes that allow it.
echo 1 >/proc/sys/kernel/yama/ptrace_scope
echo ann:x:1000:1000::/home/ann:/bin/sh >>/etc/passwd
mkdir -p /home/ann; chown 1000 /home/ann
stage="lote submit -n --id fit --resume --wait --store r --store-in lote:fit -- cp /home/ann/data r"
tell yama su - ann -c "export LOTE_DATA_DIR=/home/ann/queue; lote up --detach; echo 1 >data; $stage; echo 2 >data; $stage"

cat /data/*/*/keeper/keeper.log
echo o >/proc/sysrq-trigger
