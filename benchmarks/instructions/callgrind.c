/* Exposes callgrind's client requests, which are macros, as functions that ctypes can call. */
#include <valgrind/callgrind.h>

void instrument(void) { CALLGRIND_START_INSTRUMENTATION; }

void stop_instrumenting(void) { CALLGRIND_STOP_INSTRUMENTATION; }

void toggle(void) { CALLGRIND_TOGGLE_COLLECT; }

void dump(const char *name) { CALLGRIND_DUMP_STATS_AT(name); }
