/* Runs the unmodified file back end of libdqlite, for differential tests.
 *
 * usage: stock-log DIRECTORY SEGMENT_BYTES COMPRESSION
 *
 * The program loads the directory, and prints term, vote, the snapshot (term, index, data) and the
 * entries after it (term, kind, data). It then runs the steps on its input, and ends without
 * closing anything. Numbers have 64 bits, and data follows its size.
 *
 *   1 COUNT ENTRIES                        append
 *   2 INDEX                                truncate; an append must follow
 *   3 TRAILING TERM INDEX MEMBERS DATA     write a snapshot
 *   4 TERM VOTE                            vote
 *
 * Debian installs no header for raft. The declarations equal those in dqlite-raft-sys. */
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

typedef uint64_t u64;
typedef void finished(void *request, int code);

struct data { void *start; size_t size; };
struct entry { u64 term; uint16_t kind; struct data data; void *block; };
struct snapshot { u64 index, term, members[2], members_index; struct data *parts; unsigned count; };

static struct {
	u64 start[3];
	char error[256];
	int (*init)(void *, u64, const char *);
	void *close;
	int (*load)(void *, u64 *, u64 *, struct snapshot **, u64 *, struct entry **, size_t *);
	void *unused[3];
	int (*set_term)(void *, u64);
	int (*set_vote)(void *, u64);
	void *send;
	int (*append)(void *, void *, struct entry *, unsigned, finished *);
	int (*truncate)(void *, void *, u64);
	int (*snapshot_put)(void *, unsigned, void *, struct snapshot *, finished *);
	void *rest[16];
} io;

void *uv_default_loop(void);
int uv_run(void *loop, int mode);
int raft_uv_tcp_init(void *transport, void *loop);
int raft_uv_init(void *io, void *loop, const char *directory, void *transport);
void raft_uv_set_segment_size(void *io, size_t bytes);
void raft_uv_set_auto_recovery(void *io, bool on);
int raft_uv_set_snapshot_compression(void *io, bool on);
int configurationDecode(struct data *encoded, void *members);

static bool is_done;

static void check(int code)
{
	if (code != 0) {
		fprintf(stderr, "error %d: %s\n", code, io.error);
		_exit(1);
	}
}

static void done(void *request, int code)
{
	check(code);
	is_done = true;
}

static void await(int code)
{
	enum { RUN_ONCE = 1 };
	for (check(code); !is_done;)
		uv_run(uv_default_loop(), RUN_ONCE);
	is_done = false;
}

/* Enough zeros for any request, and for the transport. */
static void *room(void) { return calloc(1, 4096); }

/* Returns 0 at the end of the input. */
static u64 get(void)
{
	u64 number;
	return fread(&number, sizeof number, 1, stdin) == 1 ? number : 0;
}

static struct data get_data(void)
{
	size_t size = get();
	struct data data = {malloc(size), size};
	check(fread(data.start, 1, size, stdin) != size);
	return data;
}

static void put(u64 first, u64 second, const struct data *data)
{
	fwrite((u64[]){first, second, data ? data->size : 0}, sizeof(u64), data ? 3 : 2, stdout);
	if (data)
		fwrite(data->start, 1, data->size, stdout);
}

static void load(void)
{
	u64 term, vote, first;
	struct snapshot *snapshot;
	struct entry *entries;
	size_t count;
	check(io.load(&io, &term, &vote, &snapshot, &first, &entries, &count));
	put(term, vote, NULL);
	if (snapshot)
		put(snapshot->term, snapshot->index, snapshot->parts);
	for (size_t i = snapshot ? snapshot->index + 1 - first : 0; i < count; i++)
		put(entries[i].term, entries[i].kind, &entries[i].data);
	fflush(stdout);
}

static void append(unsigned count)
{
	struct entry *entries = calloc(count, sizeof *entries);
	for (unsigned i = 0; i < count; i++) {
		entries[i].term = get();
		entries[i].kind = get();
		entries[i].data = get_data();
	}
	await(io.append(&io, room(), entries, count, done));
}

static void write_snapshot(unsigned trailing)
{
	struct data members, data;
	struct snapshot snapshot = {.members_index = 1, .parts = &data, .count = 1};
	snapshot.term = get();
	snapshot.index = get();
	members = get_data();
	data = get_data();
	check(configurationDecode(&members, snapshot.members));
	await(io.snapshot_put(&io, trailing, room(), &snapshot, done));
}

int main(int count, char **arguments)
{
	int *transport = room();
	*transport = 1; /* its version */
	check(count != 4);
	check(raft_uv_tcp_init(transport, uv_default_loop()));
	check(raft_uv_init(&io, uv_default_loop(), arguments[1], transport));
	raft_uv_set_segment_size(&io, atol(arguments[2]));
	raft_uv_set_auto_recovery(&io, false);
	check(raft_uv_set_snapshot_compression(&io, atol(arguments[3])));
	check(io.init(&io, 1, "unused"));
	load();
	for (;;) {
		switch (get()) {
		case 1: append(get()); break;
		case 2: check(io.truncate(&io, room(), get())); break;
		case 3: write_snapshot(get()); break;
		case 4: check(io.set_term(&io, get()) || io.set_vote(&io, get())); break;
		default: _exit(0);
		}
	}
}
