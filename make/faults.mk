## Faults and simulations

.PHONY: test-valgrind
# Valgrind runs one thread at a time. The heartbeats of several clusters would use all of its time.
VALGRIND := valgrind --quiet --error-exitcode=1 --fair-sched=yes --leak-check=full \
  --show-leak-kinds=definite --errors-for-leak-kinds=definite
test-valgrind: ## the tests of the raft crates under valgrind: no errors, no leaks
	command -v valgrind >/dev/null || { $(AS_ROOT) apt-get update && $(APT_INSTALL) valgrind; }
	$(STAGE) valgrind cargo test --locked -p dqlite-raft --tests \
	  --config 'target."cfg(unix)".runner = "$(VALGRIND)"' -- --test-threads 1

.PHONY: test-io-errors
test-io-errors: build test-tools ## each file operation of a node fails in turn, or the node is killed there (slow); STEP= for a sample, NAME= for one scenario
	$(STAGE) "failing file operations" $(BIN)/pytest --numprocesses 8 --dist worksteal --show-capture no tests/io_errors -k '$(NAME)'

.PHONY: chaos
DURATION ?= 100
chaos: build-tests build ## kills, freezes, cuts off and stops nodes of real clusters while clients work, for DURATION seconds; the verdict is the last line
	$(STAGE) --show chaos target/debug/chaos $(EXECUTABLE) --python $(BIN)/python --duration $(DURATION) $(if $(SEED),--seed $(SEED))

.PHONY: soak soak-features soak-production
soak: ## the two soaks below, one after the other, each for DURATION seconds if you name it (as root)
	$(MAKE) soak-features
	$(MAKE) soak-production

soak-features: DURATION = 3600
soak-features: build-tests build-release test-tools $(DQLITE_RELEASED_EXECUTABLE) ## all features together, beside an upgrade and faults, for an hour (as root)
	$(STAGE) --show "soak of the features" target/debug/soak $(EXECUTABLE) --released $(DQLITE_RELEASED_EXECUTABLE) \
	  --python $(BIN)/python --application tests/soak/application.py --logs target/logs \
	  --duration $(DURATION) $(if $(SEED),--seed $(SEED))

soak-production: DURATION = 1800
# The end of the namespace ends all processes of the machines. Its shell reaps their orphans.
soak-production: build-release test-tools $(RELEASED_PACKAGE) ## a Django site with embedded nodes is upgraded, restarted, broken and overloaded, for half an hour
	$(STAGE) --show "soak of production" tools/loopback-only unshare --pid --fork --kill-child --mount-proc \
	  sh -c '"$$@"; exit $$?' init $(CURDIR)/$(BIN)/python tests/soak/production/run.py --released $(RELEASED_PACKAGE) \
	  --logs target/logs --duration $(DURATION) $(if $(SEED),--seed $(SEED))

.PHONY: simulate
simulate: build-tests ## 10,000 seeds of leader changes, partitions and crashes under the Rust client
	DQLITE_SIM_SEEDS=$${DQLITE_SIM_SEEDS:-10000} $(STAGE) simulation cargo nextest run --locked -E 'test(/^sim::/)'

.PHONY: simulate-cluster
SIMULATE := cargo test --locked --lib -- --nocapture
SIMULATE_CLUSTER := $(SIMULATE) clusters_keep_their_promises
simulate-cluster: build-tests ## whole clusters under simulated faults, for a minute, short failovers, and pressure; SEEDS= runs this many, SEED= prints the events of one
	tools/plant-faults --check
	DQLITE_SIM_SEED=$(SEED) DQLITE_SIM_SEEDS=$(or $(SEEDS),1000000) DQLITE_SIM_SECONDS=$(if $(SEEDS),,60) \
	  $(if $(SEED),,$(STAGE) "simulated clusters") $(SIMULATE_CLUSTER)
	$(if $(SEED),,$(MAKE) --assume-old=build-tests simulate-failovers simulate-pressure simulate-permits simulate-yielding)

.PHONY: simulate-failovers
simulate-failovers: build-tests ## only the short runs, whose clients ask for lost replies, for 20 s; SEEDS= and SEED= as above
	DQLITE_SIM_SEED=$(SEED) DQLITE_SIM_SEEDS=$(or $(SEEDS),1000000) DQLITE_SIM_SECONDS=$(if $(SEEDS),,20) \
	  $(if $(SEED),,$(STAGE) "simulated failovers") $(SIMULATE) failovers_keep_their_promises

.PHONY: simulate-pressure
simulate-pressure: build-tests ## only the runs with slow disks and starved nodes, for 15 s; SEEDS= and SEED= as above
	DQLITE_SIM_SEED=$(SEED) DQLITE_SIM_SEEDS=$(or $(SEEDS),1000000) DQLITE_SIM_SECONDS=$(if $(SEEDS),,15) \
	  $(if $(SEED),,$(STAGE) "simulated pressure") $(SIMULATE) leaders_emerge_under_pressure

.PHONY: simulate-permits
simulate-permits: build-tests ## only the runs whose faults aim at the holders of read permits, for 20 s; SEEDS= and SEED= as above
	DQLITE_SIM_SEED=$(SEED) DQLITE_SIM_SEEDS=$(or $(SEEDS),1000000) DQLITE_SIM_SECONDS=$(if $(SEEDS),,20) \
	  $(if $(SEED),,$(STAGE) "simulated permits") $(SIMULATE) read_permits_miss_no_commit

.PHONY: simulate-yielding
simulate-yielding: build-tests ## only the runs whose transactions yield the write lock, for 10 s; SEEDS= and SEED= as above
	DQLITE_SIM_SEED=$(SEED) DQLITE_SIM_SEEDS=$(or $(SEEDS),1000000) DQLITE_SIM_SECONDS=$(if $(SEEDS),,10) \
	  $(if $(SEED),,$(STAGE) "simulated yielding locks") $(SIMULATE) yielding_transactions_stay_serializable

.PHONY: plant-faults
plant-faults: build-tests build test-tools ## puts faults into a copy of the source, one at a time, and shows the seed or test that finds each (slow); NAME= for one
	DQLITE_SIM_SEEDS=$(or $(SEEDS),100000) tools/plant-faults $(NAME) -- $(SIMULATE_CLUSTER)

.PHONY: poison
poison: build-tests ## inputs that kill an upstream node must not harm ours (slow, 10 GB of memory); ALL=1 also tries an upstream node
	$(if $(ALL),target/debug/poison --stock)
	DQLITE_POISON=slow target/debug/poison --executable target/debug/dqlite

.PHONY: drill-exact
SECONDS_PER_DRILL ?= 60
drill-exact: build-tests ## count through killed leaders, with and without tokens; the verdict is the last line
	target/debug/exactly-once-drill $(SECONDS_PER_DRILL) target/debug/dqlite
