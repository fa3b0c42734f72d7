// An LD_PRELOAD library that adds CLOCK_SHIFT_SECONDS to the wall clock of a process. The clock
// advances normally, and all other clocks are unchanged.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static time_t shift;

__attribute__((constructor)) static void initialize(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    shift = atoll(getenv("CLOCK_SHIFT_SECONDS"));
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real_clock_gettime) {
        initialize();
    }
    int result = real_clock_gettime(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += shift;
    }
    return result;
}
