# The job script of an allocation. "$@" is the command line of the worker; this script adds the
# size and the end time of the allocation.

cores=${SLURM_CPUS_ON_NODE:?Slurm did not set it}

# Without GPUs from Slurm the worker must offer none, even if the node has some.
gpus=${SLURM_GPUS_ON_NODE:-$(printf %s "${SLURM_JOB_GPUS:-}" | tr , ' ' | wc -w)}

set -- "$@" --allocation "$SLURM_JOB_ID" --cores "$cores" --gpus "$gpus"

# Slurm sets at most one of these, in MiB. No amount, or 0, means all memory of the node.
memory=$((${SLURM_MEM_PER_NODE:-0} + ${SLURM_MEM_PER_CPU:-0} * cores))
[ "$memory" -gt 0 ] || memory=$((${SLURM_MEM_PER_GPU:-0} * gpus))
[ "$memory" -eq 0 ] || set -- "$@" --memory "$memory"

# The time limit may differ from the requested one, so the end time comes from Slurm. Versions
# before 23.02 have no variable for it.
end=${SLURM_JOB_END_TIME:-}
tries=0
while [ -z "$end" ]; do
    tries=$((tries + 1))
    if [ "$tries" -gt 3 ]; then
        echo "lote: squeue on $(uname -n) did not report when this allocation ends" >&2
        exit 1
    fi
    [ "$tries" -eq 1 ] || sleep 5
    end=$(SLURM_TIME_FORMAT=%s squeue --noheader --jobs "$SLURM_JOB_ID" --format %e)
done

# `exec` lets Slurm's SIGTERM reach the worker, which then saves the results of its tasks.
case $end in
*[!0-9]*) exec "$@" --temporary ;;
*) exec "$@" "--temporary=$((end - $(date +%s)))s" ;;
esac
