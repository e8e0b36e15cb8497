// Returns each packet of a TUN device to that device after a delay, in order. See delayed_network.py.
//
//     packet_delay TUN_DESCRIPTOR MICROSECONDS JITTER
//
// Waking twice for each packet would take CPU time from the members, and would penalize the system that sends more
// packets. While many packets are in flight, the program therefore handles them in batches. A packet's delay then varies
// by about a fifth, or at most 0.1 ms, in either direction, with the same mean.
//
// If JITTER is not 0, the delay varies by that share in either direction, and there are no batches. The delay changes
// with time and not with each packet, because packets stay in order, so a busier sender would have a higher mean.
//
// The descriptor must be nonblocking. The program runs until it is killed.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS INT64_C(1000000000)
#define BATCH_FROM_PACKETS 5
#define MAX_TICK_NS 200000
#define JITTER_PERIOD_NS (SECOND_NS / 2)

struct packet {
    STAILQ_ENTRY(packet) link;
    int64_t due_ns;
    ssize_t size;
    char bytes[];
};

// The queue needs no limit, because it holds only the packets that were read within one delay.
static STAILQ_HEAD(, packet) queue = STAILQ_HEAD_INITIALIZER(queue);
static int queued;

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

// Returns false if the device has no packet.
static bool receive(int tun, int64_t due_ns) {
    static char buffer[1 << 17];
    ssize_t size = read(tun, buffer, sizeof buffer);
    if (size < 0 && errno == EAGAIN) return false;
    if (size < 0) err(1, "cannot read a packet");
    struct packet *packet = malloc(sizeof *packet + size);
    if (!packet) err(1, "cannot queue a packet");
    packet->due_ns = due_ns;
    packet->size = size;
    memcpy(packet->bytes, buffer, size);
    STAILQ_INSERT_TAIL(&queue, packet, link);
    queued++;
    return true;
}

static void deliver_until(int tun, int64_t until_ns) {
    for (struct packet *packet; (packet = STAILQ_FIRST(&queue)) && packet->due_ns <= until_ns; free(packet)) {
        if (write(tun, packet->bytes, packet->size) != packet->size) err(1, "cannot deliver a packet");
        STAILQ_REMOVE_HEAD(&queue, link);
        queued--;
    }
}

static struct timespec timespec_of(int64_t ns) {
    return ns > 0 ? (struct timespec){ns / SECOND_NS, ns % SECOND_NS} : (struct timespec){0};
}

static void relay_precisely(int tun, int64_t delay_ns) {
    struct timespec wait = timespec_of(queued ? STAILQ_FIRST(&queue)->due_ns - now_ns() : 0);
    struct pollfd readable = {.fd = tun, .events = POLLIN};
    if (ppoll(&readable, 1, queued ? &wait : NULL, NULL) > 0) receive(tun, now_ns() + delay_ns);
    deliver_until(tun, now_ns());
}

// On average, a packet waits half a tick until it is read, and then the rest of the delay in the queue.
static void relay_in_batches(int tun, int64_t delay_ns) {
    int64_t tick_ns = delay_ns * 2 / 5 < MAX_TICK_NS ? delay_ns * 2 / 5 : MAX_TICK_NS;
    for (int64_t at_ns = now_ns() + tick_ns; queued >= BATCH_FROM_PACKETS; at_ns += tick_ns) {
        struct timespec at = timespec_of(at_ns);
        clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &at, NULL);
        while (receive(tun, now_ns() + delay_ns - tick_ns / 2)) continue;
        deliver_until(tun, now_ns() + tick_ns / 2);
    }
}

static void relay_with_jitter(int tun, int64_t delay_ns, double jitter) {
    srand48(now_ns());
    for (;;) {
        int64_t until_ns = now_ns() + JITTER_PERIOD_NS, current_ns = delay_ns * (1 + jitter * (2 * drand48() - 1));
        while (now_ns() < until_ns) relay_precisely(tun, current_ns);
    }
}

int main(int count, char **arguments) {
    if (count != 4) errx(2, "usage: packet_delay TUN_DESCRIPTOR MICROSECONDS JITTER");
    int tun = atoi(arguments[1]);
    int64_t delay_ns = atoll(arguments[2]) * 1000;
    double jitter = atof(arguments[3]);
    if (jitter > 0) relay_with_jitter(tun, delay_ns, jitter);
    for (;;) {
        relay_precisely(tun, delay_ns);
        relay_in_batches(tun, delay_ns);
    }
}
