/* Stand-ins for CUDA and HIP, with the two GPUs of nvml.c. Files in /run give a machine its faults: `cuda-init`, `cuda-context` and
 * `hip-malloc` hold a status, `cuda-swapped` reverses the GPUs, and `cuda-all` shows them to every process. */
#include <stdlib.h>
/* Tasks do not get the worker's $STAND_IN. */
#define getenv(name) "/run"
/* The doctor compares NVML's UUIDs with CUDA's, so they need their full length. */
#define nvmlDeviceGetUUID short_uuid
#include "nvml.c"
#undef nvmlDeviceGetUUID
#undef getenv

enum { NO_DEVICE = 100 };

static const char *visible(void) {
    const char *list = getenv("CUDA_VISIBLE_DEVICES");
    return list && !value("cuda-all", 0) ? list : "0,1";
}

static int visible_count(void) { return (strlen(visible()) + 1) / 2; }

int nvmlDeviceGetUUID(long gpu, char *text, unsigned length) {
    snprintf(text, length, "GPU-00000000-0000-0000-0000-00000000000%ld", gpu - 1);
    return SUCCESS;
}

int cuInit(unsigned flags) { return visible_count() ? value("cuda-init", 0) : NO_DEVICE; }
int cuDeviceGetCount(int *count) { *count = visible_count(); return SUCCESS; }
int cuGetErrorName(int status, const char **name) { *name = status == 999 ? "CUDA_ERROR_UNKNOWN" : NULL; return SUCCESS; }
int cuCtxCreate_v2(void **context, unsigned flags, int gpu) { return value("cuda-context", 0); }
int cuMemAlloc_v2(unsigned long long *memory, size_t bytes) { return SUCCESS; }
int cuCtxDestroy_v2(void *context) { return SUCCESS; }

/* Behind the GPU filter, the real library finds the task's GPUs by their device files. */
int cuDeviceGet(int *gpu, int index) {
    const char *own = getenv("LOTE_GPUS");
    *gpu = own && !value("cuda-all", 0) ? own[2 * index] - '0' : index;
    return SUCCESS;
}

int cuDeviceGetUuid(unsigned char *uuid, int gpu) {
    memset(uuid, 0, 16);
    uuid[15] = gpu ^ value("cuda-swapped", 0);
    return SUCCESS;
}

int hipGetDeviceCount(int *count) { return (*count = visible_count()) ? SUCCESS : NO_DEVICE; }
int hipSetDevice(int gpu) { return SUCCESS; }
int hipMalloc(void **memory, size_t bytes) { return value("hip-malloc", 0); }
int hipFree(void *memory) { return SUCCESS; }
const char *hipGetErrorName(int status) { return "hipErrorUnknown"; }
