// Returns each packet of a TUN device to that device after a fixed delay, in order. See delayed_network.py.
//
//     packet_delay TUN_DESCRIPTOR MICROSECONDS
//
// The descriptor must be nonblocking. The program runs until it is killed.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <poll.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS INT64_C(1000000000)

struct packet {
    STAILQ_ENTRY(packet) link;
    int64_t due_ns;
    ssize_t size;
    char bytes[];
};

// The queue needs no limit, because it holds only the packets that were read within one delay.
static STAILQ_HEAD(, packet) queue = STAILQ_HEAD_INITIALIZER(queue);

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static void receive(int tun, int64_t delay_ns) {
    static char buffer[1 << 17];
    ssize_t size = read(tun, buffer, sizeof buffer);
    if (size < 0 && errno == EAGAIN) return;
    if (size < 0) err(1, "cannot read a packet");
    struct packet *packet = malloc(sizeof *packet + size);
    if (!packet) err(1, "cannot queue a packet");
    packet->due_ns = now_ns() + delay_ns;
    packet->size = size;
    memcpy(packet->bytes, buffer, size);
    STAILQ_INSERT_TAIL(&queue, packet, link);
}

// Returns the nanoseconds until the next packet is due, or 0 if the queue is empty.
static int64_t deliver_due(int tun) {
    for (struct packet *packet; (packet = STAILQ_FIRST(&queue)); free(packet)) {
        int64_t remaining_ns = packet->due_ns - now_ns();
        if (remaining_ns > 0) return remaining_ns;
        if (write(tun, packet->bytes, packet->size) != packet->size) err(1, "cannot deliver a packet");
        STAILQ_REMOVE_HEAD(&queue, link);
    }
    return 0;
}

int main(int count, char **arguments) {
    if (count != 3) errx(2, "usage: packet_delay TUN_DESCRIPTOR MICROSECONDS");
    struct pollfd tun = {.fd = atoi(arguments[1]), .events = POLLIN};
    int64_t delay_ns = atoll(arguments[2]) * 1000;
    for (;;) {
        int64_t wait_ns = deliver_due(tun.fd);
        struct timespec wait = {wait_ns / SECOND_NS, wait_ns % SECOND_NS};
        if (ppoll(&tun, 1, wait_ns ? &wait : NULL, NULL) > 0) receive(tun.fd, delay_ns);
    }
}
