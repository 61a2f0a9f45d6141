/* A node of libdqlite as packaged: its own server, with no function replaced.
 *
 * usage: stock-host ID ADDRESS DIRECTORY LATENCY_MS BUSY_TIMEOUT_MS THRESHOLD TRAILING
 *
 * Settings of 0 are left to libdqlite. Says "ready" once it serves; "stop" on stdin stops and
 * frees the node, whose result is printed; the end of stdin ends the process at once.
 */
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* From dqlite.h, which an installed library may lack. */
int dqlite_node_create(unsigned long long id, const char *address, const char *data, void **node);
int dqlite_node_set_bind_address(void *node, const char *address);
int dqlite_node_set_network_latency_ms(void *node, unsigned milliseconds);
int dqlite_node_set_snapshot_params(void *node, unsigned threshold, unsigned trailing);
int dqlite_node_start(void *node);
int dqlite_node_stop(void *node);
void dqlite_node_destroy(void *node);
const char *dqlite_node_errmsg(void *node);
/* Old versions lack this one. */
__attribute__((weak)) int dqlite_node_set_busy_timeout(void *node, unsigned milliseconds);

static void check(const char *step, int code, void *node) {
    if (code == 0) {
        return;
    }
    printf("failed %s %d %s\n", step, code, node == NULL ? "" : dqlite_node_errmsg(node));
    fflush(stdout);
    _exit(1);
}

/* On a thread of its own, as a stop may never return: the end of stdin still ends the process. */
static void *stop(void *node) {
    int code = dqlite_node_stop(node);
    dqlite_node_destroy(node);
    printf("stopped %d\n", code);
    fflush(stdout);
    _exit(code);
}

int main(int count, char **values) {
    if (count != 8) {
        fprintf(stderr, "stock-host: seven arguments wanted\n");
        return 2;
    }
    signal(SIGPIPE, SIG_IGN);
    unsigned latency = (unsigned)strtoul(values[4], NULL, 10);
    unsigned busy = (unsigned)strtoul(values[5], NULL, 10);
    unsigned threshold = (unsigned)strtoul(values[6], NULL, 10);
    unsigned trailing = (unsigned)strtoul(values[7], NULL, 10);
    void *node = NULL;
    int created = dqlite_node_create(strtoull(values[1], NULL, 10), values[2], values[3], &node);
    check("create", created, node);
    check("bind", dqlite_node_set_bind_address(node, values[2]), node);
    if (latency != 0) {
        check("latency", dqlite_node_set_network_latency_ms(node, latency), node);
    }
    if (busy != 0) {
        check("busy timeout, which this version lacks", dqlite_node_set_busy_timeout == NULL, NULL);
        check("busy timeout", dqlite_node_set_busy_timeout(node, busy), node);
    }
    if (threshold != 0) {
        check("snapshots", dqlite_node_set_snapshot_params(node, threshold, trailing), node);
    }
    check("start", dqlite_node_start(node), node);
    puts("ready");
    fflush(stdout);
    char line[16];
    while (fgets(line, sizeof line, stdin) != NULL) {
        pthread_t stopper;
        if (strcmp(line, "stop\n") == 0 && pthread_create(&stopper, NULL, stop, node) != 0) {
            return 2;
        }
    }
    _exit(0);
}
