/* A stand-in for NVIDIA's library with two GPUs. Files in $STAND_IN say how they are doing: `load-N`, `lost-N`, `process-N`
 * and `transient-N`, which turns persistence mode off. `held-N` has the GiB of that process, `mode-N` the compute mode and `errors-N`
 * the uncorrectable errors. With `unlisted-N`, the list of processes fails, and only the used memory shows that process.
 * With `named`, the GPUs are a T400 and an A100, and have UUIDs.
 * `init` has the error code of the driver; with `crash` the library aborts, and with `hang` it waits.
 * Preloaded, it also adds the seconds in `later` to the clock of the worker's thread that reads the GPUs. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SUCCESS = 0, NOT_SUPPORTED = 3, INSUFFICIENT_SIZE = 7, GPU_IS_LOST = 15 };
struct memory { unsigned version; unsigned long long total, reserved, free, used; };
struct process { unsigned pid; unsigned long long used; unsigned gpu_instance, compute_instance; };

static unsigned value(const char *name, long gpu) {
    char path[4096];
    unsigned number = 0;
    snprintf(path, sizeof path, gpu ? "%s/%s-%ld" : "%s/%s", getenv("STAND_IN"), name, gpu - 1);
    FILE *file = fopen(path, "r");
    if (file && fscanf(file, "%u", &number) != 1) number = 0;
    if (file) fclose(file);
    return number;
}

int nvmlInit_v2(void) {
    if (value("crash", 0)) abort();
    while (value("hang", 0)) usleep(100000);
    return value("init", 0);
}

int nvmlShutdown(void) { return SUCCESS; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 2; return SUCCESS; }

/* A handle is the GPU's number plus one. */
int nvmlDeviceGetHandleByIndex_v2(unsigned index, long *gpu) {
    *gpu = index + 1;
    return value("lost", *gpu) ? GPU_IS_LOST : SUCCESS;
}

/* No real GPU has these numbers. */
int nvmlDeviceGetMinorNumber(long gpu, unsigned *minor) { *minor = 202 - gpu; return SUCCESS; }
int nvmlDeviceGetUtilizationRates(long gpu, unsigned *rates) { rates[0] = value("load", gpu); return SUCCESS; }
int nvmlDeviceGetPersistenceMode(long gpu, unsigned *mode) { *mode = !value("transient", gpu); return SUCCESS; }
int nvmlDeviceGetComputeMode(long gpu, unsigned *mode) { *mode = value("mode", gpu); return SUCCESS; }

int nvmlDeviceGetTotalEccErrors(long gpu, int kind, int counter, unsigned long long *count) {
    *count = value("errors", gpu);
    return SUCCESS;
}

int nvmlDeviceGetName(long gpu, char *name, unsigned room) {
    snprintf(name, room, gpu == 1 ? "NVIDIA T400" : "NVIDIA A100 80GB PCIe");
    return value("named", 0) ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetUUID(long gpu, char *uuid, unsigned room) {
    snprintf(uuid, room, "GPU-%ldabc", gpu - 1);
    return value("named", 0) ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetMemoryInfo_v2(long gpu, struct memory *memory) {
    memory->total = 80ULL << 30;
    memory->used = (unsigned long long)(gpu + (value("unlisted", gpu) ? value("held", gpu) : 0)) << 30;
    return SUCCESS;
}

int nvmlDeviceGetComputeRunningProcesses_v3(long gpu, unsigned *count, struct process *processes) {
    unsigned process = value("process", gpu), room = *count;
    if (value("unlisted", gpu)) return NOT_SUPPORTED;
    *count = process != 0;
    if (*count > room) return INSUFFICIENT_SIZE;
    if (process) processes[0] = (struct process){process, (unsigned long long)value("held", gpu) << 30};
    return SUCCESS;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    char thread[16] = "";
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_BOOTTIME && !prctl(PR_GET_NAME, thread) && !strcmp(thread, "gpus")) time->tv_sec += value("later", 0);
    return result;
}
