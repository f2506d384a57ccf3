// Defines the phases of a test run and divides their files into two suites.
//
// The short suite (`make test`) needs only `shortNeeds` of scripts/lab/packages.ts. The remaining
// files (`make test-rest`) are slow or need more programs, and `make test-full` runs both suites.
// CONTRIBUTING.md gives their time budgets. The files in `soakTests`, test/long and test/machines run only in `make soak`.

import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Limits } from './pool.ts'

export type Suite = 'short' | 'rest'

export interface Phase extends Limits {
  /** Test files, or directories that are searched for them. */
  readonly paths: readonly string[]
  readonly timeoutMs: number
  readonly needsRoot: boolean
  /** The phase is skipped if this program is missing. */
  readonly program?: string
  /**
   * The number of processes among which the files are divided. By default, each file has its own
   * process.
   */
  readonly batches?: number
  /** Checks that are not test files. They belong to the short suite. */
  readonly tools?: readonly Tool[]
}

export interface Tool {
  readonly name: string
  /** The path of its script in node_modules, followed by its arguments. */
  readonly command: readonly [string, ...string[]]
  /** Further arguments with which the tool reuses its own earlier work, for `make verify`. */
  readonly reuseArgs?: readonly string[]
}

const root = join(import.meta.dirname, '../..')
const minuteMs = 60_000

/** This test replaces dist/agent. */
export const buildTest = 'test/build/build.test.ts'

/**
 * Slow files whose subjects other files also test in CI, in less depth. The comments name those files.
 * Only `make soak` runs these.
 */
export const soakTests: readonly string[] = [
  'test/agent/stack-source/git/deploy-revision.test.ts', // git/source and stack-source/follow
  'test/agent/stack-source/git/revision-files.test.ts', // git/source and git/packfile
  'test/agent/volume/restic/file-cache.test.ts', // restic/backup
  'test/agent/volume/stores/served-store.test.ts', // volumes/backups
  'test/build/arm64.test.ts', // build/machine-code and runtime/launcher/syscall-program
  'test/build/install.test.ts', // build/build and cluster/init-scripts
  'test/build/packages.test.ts', // build/build and cluster/init-scripts
  'test/core/machine/address-failover.test.ts', // network/floating-address
  'test/e2e/api/swarm-output.test.ts', // api/conformance and api/other-clients
  'test/e2e/api/task-names.test.ts', // agent/cli/tasks/resolve-name
  'test/e2e/api/wrong-input.test.ts', // api/errors, hosts/hostile and network/node-connections
  'test/e2e/api/wrong-requests.test.ts', // api/errors, api/roles and agent/api/bad-input
  'test/e2e/client.test.ts', // agent/access/key-client and api/access-keys
  'test/e2e/cluster/chaos.test.ts', // sim/sim and cluster/power-loss
  'test/e2e/cluster/cluster-keys.test.ts', // cluster/autolock and agent/keys/key-rotation
  'test/e2e/cluster/executable-trial.test.ts', // cluster/released-upgrade
  'test/e2e/cluster/failure-boundaries.test.ts', // core/machine/bugs
  'test/e2e/cluster/fleet.test.ts', // services/release-rules and cluster/lost-box
  'test/e2e/cluster/join-faults.test.ts', // cluster/join-tokens and cluster/released-upgrade
  'test/e2e/cluster/killed-agents.test.ts', // cluster/power-loss and storage/start-on-full-disk
  'test/e2e/cluster/lost-workers.test.ts', // cluster/several-nodes, sim/sim and cluster/power-loss
  'test/e2e/cluster/manager-behind.test.ts', // sim/sim
  'test/e2e/cluster/mixed-versions.test.ts', // cluster/released-upgrade
  'test/e2e/cluster/new-addresses.test.ts', // sim/sim, cluster/power-loss and network/old-addresses
  'test/e2e/cluster/old-backups.test.ts', // cluster/backup
  'test/e2e/cluster/returning-nodes.test.ts', // cluster/lost-majority
  'test/e2e/cluster/self-upgrade.test.ts', // cluster/released-upgrade
  'test/e2e/cluster/silent-leader.test.ts', // cluster/managers
  'test/e2e/cluster/swarm-migration.test.ts', // agent/cli/swarm/import
  'test/e2e/cluster/two-machines.test.ts', // cluster/lost-majority
  'test/e2e/cluster/upgrade-files.test.ts', // cluster/released-upgrade
  'test/e2e/cluster/upgrade.test.ts', // cluster/released-upgrade
  'test/e2e/cluster/wrong-clocks.test.ts', // cluster/stepped-clocks, sim/sim and cluster/power-loss
  'test/e2e/containers/container-view.test.ts', // containers/runtime
  'test/e2e/containers/differential.test.ts', // containers/runtime
  'test/e2e/containers/docker-client.test.ts', // containers/nodes-without-docker, tutorial and api/newest-clients
  'test/e2e/containers/engines.test.ts', // containers/docker-executor
  'test/e2e/containers/file-kinds.test.ts', // containers/runtime and volumes/restic-format
  'test/e2e/containers/foreign-images.test.ts', // containers/runtime
  'test/e2e/containers/image-progress.test.ts', // containers/image-pull
  'test/e2e/containers/image-push-transfer.test.ts', // containers/image-push-ssh and containers/layer-transfers
  'test/e2e/containers/images-between-nodes.test.ts', // containers/layer-transfers
  'test/e2e/containers/killed-agent.test.ts', // cluster/agent-restart
  'test/e2e/containers/limited-hosts.test.ts', // containers/runtime
  'test/e2e/containers/log-rotation.test.ts', // containers/docker-executor
  'test/e2e/containers/registry-outages.test.ts', // containers/image-pull and containers/layer-transfers
  'test/e2e/examples.test.ts', // tutorial, volumes/backups and api/newest-clients
  'test/e2e/hosts/browser.test.ts', // hosts/certificates
  'test/e2e/hosts/no-loss.test.ts', // services/updates and restart/kept-sockets
  'test/e2e/hosts/routes.test.ts', // hosts/requests
  'test/e2e/monitoring/failing-traffic.test.ts', // monitoring/truthful-status
  'test/e2e/monitoring/page-address.test.ts', // monitoring/page-played and hosts/certificates
  'test/e2e/monitoring/page-fleet.test.ts', // monitoring/page-played
  'test/e2e/monitoring/page.test.ts', // monitoring/page-played
  'test/e2e/monitoring/service-metrics.test.ts', // monitoring/container-metrics and monitoring/scrape
  'test/e2e/monitoring/status.test.ts', // monitoring/truthful-status
  'test/e2e/network/across-nat.test.ts', // services/release-rules, cluster/lost-box, network/ingress and network/overlay
  'test/e2e/network/browser.test.ts', // network/ingress, network/overlay and network/published-ports
  'test/e2e/network/data-plane.test.ts', // network/overlay
  'test/e2e/network/host-claims.test.ts', // network/subnet-collisions and network/published-ports
  'test/e2e/network/ingress-mesh.test.ts', // network/ingress and network/overlay
  'test/e2e/network/macvlan.test.ts', // core/machine/lan-networks
  'test/e2e/services/docker-compose.test.ts', // tutorial and api/newest-clients
  'test/e2e/services/every-flag.test.ts', // services/services and api/conformance
  'test/e2e/services/machine-failures.test.ts', // containers/docker-machine-failures
  'test/e2e/services/platforms.test.ts', // core/machine/platforms and containers/runtime
  'test/e2e/services/project-life.test.ts', // services/stack-revisions, tutorial and volumes/identity
  'test/e2e/services/second-deployment.test.ts', // services/stack-revisions and tutorial
  'test/e2e/services/stacks.test.ts', // services/stack-revisions, tutorial and api/newest-clients
  'test/e2e/services/volumes.test.ts', // volumes/identity and volumes/removals
  'test/e2e/stack-source/encrypted-secrets.test.ts', // stack-source/follow and agent/stack-source/age
  'test/e2e/storage/managers-on-bad-disks.test.ts', // storage/read-only-disk and storage/wal
  'test/e2e/volumes/access.test.ts', // volumes/backups and volumes/copies
  'test/e2e/volumes/backup-origins.test.ts', // volumes/backups and volumes/rebuild
  'test/e2e/volumes/compose-data.test.ts', // volumes/identity and tutorial
  'test/e2e/volumes/hung-target.test.ts', // agent/base/path-process
  'test/e2e/volumes/move-faults.test.ts', // volumes/moves and core/machine/volume/copy-property
  'test/e2e/volumes/restores.test.ts', // volumes/backups and tutorial
  'test/sim/more-seeds.test.ts', // sim/sim
]

/** Files of which `make soak` runs more variants than CI does (test/support/variants.ts). */
export const variantTests: readonly string[] = [
  'test/e2e/api/access-keys.test.ts',
  'test/e2e/cluster/init-scripts.test.ts',
  'test/e2e/cluster/released-upgrade.test.ts',
  'test/e2e/cluster/stepped-clocks.test.ts',
  'test/e2e/hosts/commands.test.ts',
  'test/e2e/hosts/old-node-guards.test.ts',
  'test/e2e/network/ipv6-only.test.ts',
  'test/e2e/network/paths-on-demand.test.ts',
  'test/e2e/network/port-forward.test.ts',
  'test/e2e/restart/kept-sockets.test.ts',
  'test/e2e/services/building.test.ts',
  'test/e2e/services/daily-commands.test.ts',
  'test/e2e/services/docker-socket.test.ts',
  'test/e2e/services/early-checks.test.ts',
  'test/e2e/services/replaced-mounts.test.ts',
  'test/e2e/services/replugged-devices.test.ts',
  'test/e2e/services/waiting.test.ts',
  'test/e2e/services/stack-revisions.test.ts',
  'test/e2e/volumes/identity.test.ts',
  'test/e2e/volumes/removals.test.ts',
]

export const phases: Readonly<Record<string, Phase>> = {
  check: {
    paths: ['test/tidy.test.ts'],
    concurrency: 2,
    timeoutMs: 5 * minuteMs,
    needsRoot: false,
    tools: [
      {
        name: 'tsc --noEmit',
        command: ['typescript/bin/tsc', '--noEmit'],
        reuseArgs: ['--incremental', '--tsBuildInfoFile', 'dist/.tsbuildinfo'],
      },
      {
        name: 'tsc -p agent/web-ui/browser',
        command: ['typescript/bin/tsc', '-p', 'agent/web-ui/browser'],
      },
      {
        name: 'biome check',
        command: ['@biomejs/biome/bin/biome', 'check', '--error-on-warnings', '.'],
      },
    ],
  },
  unit: {
    paths: ['test/core', 'test/net', 'test/agent', 'test/scripts'],
    // There are more batches than the two CPU cores, because some tests spend time waiting for a
    // socket or a child process.
    batches: 4,
    concurrency: 4,
    timeoutMs: 20 * minuteMs,
    needsRoot: false,
  },
  sim: { paths: ['test/sim'], concurrency: 3, timeoutMs: 5 * minuteMs, needsRoot: false },
  build: {
    paths: [buildTest],
    concurrency: 2,
    timeoutMs: 15 * minuteMs,
    needsRoot: false,
    program: 'strip',
  },
  packages: {
    paths: findTestFiles('test/build').filter((file) => file !== buildTest),
    concurrency: 3,
    timeoutMs: 15 * minuteMs,
    needsRoot: false,
    program: 'strip',
  },
  e2e: {
    paths: ['test/e2e'],
    // There are more files at a time than CPU cores, because these tests spend much time waiting.
    concurrency: 3,
    concurrencyMax: 6,
    timeoutMs: 25 * minuteMs, // The first run builds root file systems.
    needsRoot: true,
  },
  // `make soak` runs these tests. Those in test/long simulate network and machine failures that
  // last for minutes.
  long: {
    paths: ['test/long', ...soakTests, ...variantTests],
    concurrency: 1,
    timeoutMs: 60 * minuteMs, // Some files repeat a long story for each release.
    needsRoot: true,
  },
  // `make machines` selects the kinds of machine with MACHINES.
  machines: {
    paths: ['test/machines'],
    concurrency: 1,
    timeoutMs: 180 * minuteMs,
    needsRoot: true,
  },
}

/** The phases that `make test-full` runs, in order. */
export const suitePhases: readonly string[] = ['check', 'build', 'unit', 'sim', 'packages', 'e2e']

/** Unit tests that check Skep against a program that the short suite does not install. */
export const unitTestsWithPrograms: readonly string[] = [
  'test/agent/api/skep/cluster-metrics.test.ts', // promtool
  'test/agent/cli/completion.test.ts', // zsh and fish
  'test/agent/cli/ssh.test.ts', // sshd and a recent Docker client
  'test/agent/web-ui/server/ui.test.ts', // sshd
  'test/agent/containers/runtime/launcher/syscall-program.test.ts', // qemu
  'test/agent/stack-source/git/packfile.test.ts', // git
  'test/agent/stack-source/git/source.test.ts', // git
  'test/agent/stack-source/age.test.ts', // age
  'test/agent/volume/backups/locate-repository.test.ts', // sshd
  'test/agent/volume/stores/sftp-store.test.ts', // sshd
  'test/net/web/http2/proxied.test.ts', // h2load
]

/** Unit tests that need too much CPU time for the short suite. */
export const slowUnitTests: readonly string[] = [
  'test/agent/access/key-client.test.ts',
  'test/agent/api/access/scoped-server.test.ts',
  'test/agent/api/bad-input.test.ts',
  'test/agent/api/label-places.test.ts',
  'test/agent/api/proxy/engine.test.ts',
  'test/agent/api/proxy/pass-through.test.ts',
  'test/agent/api/skep/overview.test.ts',
  'test/agent/base/directories.test.ts',
  'test/agent/base/path-process.test.ts',
  'test/agent/base/time-zones.test.ts',
  'test/agent/certificates/certificate-jobs.test.ts',
  'test/agent/cli/services/failed-deployments.test.ts',
  'test/agent/cli/stacks/explosive-input.test.ts',
  'test/agent/cli/stacks/fleet-commands.test.ts',
  'test/agent/cli/stacks/linear-checks.test.ts',
  'test/agent/cli/stacks/passwords.test.ts',
  'test/agent/cli/tasks/resolve-name.test.ts',
  'test/agent/containers/images/near-matches.test.ts',
  'test/agent/containers/runtime/log-reader.test.ts',
  'test/agent/containers/runtime/volume-fill.test.ts',
  'test/agent/containers/volume-keeper.test.ts',
  'test/agent/peers/layer-deltas.test.ts',
  'test/agent/peers/layer-transfers.test.ts',
  'test/agent/peers/registry-cache.test.ts',
  'test/agent/storage/raft-storage.test.ts',
  'test/agent/upgrade/files/agent-files.test.ts',
  'test/agent/upgrade/files/identify.test.ts',
  'test/agent/volume/backups/destination.test.ts',
  'test/agent/volume/backups/node-backups.test.ts',
  'test/agent/volume/backups/staging.test.ts',
  'test/agent/volume/cluster/state-backups.test.ts',
  'test/agent/volume/restic/backup.test.ts',
  'test/agent/volume/restic/blob-index.test.ts',
  'test/agent/volume/restic/damage.test.ts',
  'test/agent/volume/restic/forget.test.ts',
  'test/agent/volume/restic/large-trees.test.ts',
  'test/agent/volume/restic/passes.test.ts',
  'test/agent/volume/restic/repository.test.ts',
  'test/agent/volume/restic/restore.test.ts',
  'test/agent/volume/stores/directory-streams.test.ts',
  'test/agent/volume/sync/faults.test.ts',
  'test/agent/volume/sync/property.test.ts',
  'test/agent/web-ui/server/stream.test.ts',
  'test/core/command/access/authored.test.ts',
  'test/core/machine/access.test.ts',
  'test/core/machine/alerts.test.ts',
  'test/core/machine/certificate-faults.test.ts',
  'test/core/machine/certificates.test.ts',
  'test/core/machine/fleet-addresses.test.ts',
  'test/core/machine/floating/election.test.ts',
  'test/core/machine/image-updates.test.ts',
  'test/core/machine/shared-networks.test.ts',
  'test/core/machine/slot-addresses.test.ts',
  'test/core/machine/stories.test.ts',
  'test/core/machine/trusted-nodes.test.ts',
  'test/core/machine/volume/backup-property.test.ts',
  'test/core/machine/volume/change-property.test.ts',
  'test/core/machine/volume/copy-property.test.ts',
  'test/core/machine/volume/data-property.test.ts',
  'test/core/machine/volume/volume-groups.test.ts',
  'test/core/machine/volume/volumes.test.ts',
  'test/core/stack/admission.test.ts',
  'test/core/stack/confinement.test.ts',
  'test/core/stack/earlier-failures.test.ts',
  'test/core/stack/failing-boxes.test.ts',
  'test/core/stack/faulty-box.test.ts',
  'test/core/stack/fleet-work.test.ts',
  'test/core/stack/interrupted-pilots.test.ts',
  'test/core/stack/large-stacks.test.ts',
  'test/core/stack/long-absence.test.ts',
  'test/core/stack/node-fallbacks.test.ts',
  'test/core/stack/node-migrations.test.ts',
  'test/core/stack/node-secrets.test.ts',
  'test/core/stack/pilots.test.ts',
  'test/core/stack/property.test.ts',
  'test/core/stack/repeated-deployments.test.ts',
  'test/core/stack/restarts.test.ts',
  'test/core/stack/restored-fleet.test.ts',
  'test/core/stack/returns.test.ts',
  'test/core/stack/sources.test.ts',
  'test/core/stack/windows.test.ts',
  'test/core/status/fleet.test.ts',
  'test/core/status/overview-tracker.test.ts',
  'test/core/upgrade/batches.test.ts',
  'test/core/upgrade/random-faults.test.ts',
  'test/core/upgrade/rollout.test.ts',
  'test/net/native/garbage.test.ts',
  'test/net/native/unix-client.test.ts',
  'test/net/overlay/path-demand.test.ts',
  'test/net/web/exchange.test.ts',
  'test/net/web/guards/basic-auth.test.ts',
  'test/net/wire/mux.test.ts',
  'test/scripts/test/mutants.test.ts',
  'test/scripts/test/retries.test.ts',
  'test/scripts/test/reuse.test.ts',
  'test/scripts/test/soak.test.ts',
]

/**
 * The files of the slow phases that belong to the short suite. They cover the main features that
 * the README describes.
 */
export const coreTests: readonly string[] = [
  'test/sim/history.test.ts',
  'test/sim/sim.test.ts',
  'test/build/build.test.ts',
  'test/e2e/cluster/managers.test.ts',
  'test/e2e/cluster/several-nodes.test.ts',
  'test/e2e/cluster/stolen-worker.test.ts',
  'test/e2e/containers/image-pull.test.ts',
  'test/e2e/containers/nodes-without-docker.test.ts',
  'test/e2e/containers/runtime.test.ts',
  'test/e2e/hosts/requests.test.ts',
  'test/e2e/network/ingress-tunnel.test.ts',
  'test/e2e/network/ingress.test.ts',
  'test/e2e/network/names-and-vips.test.ts',
  'test/e2e/network/published-ports.test.ts',
  'test/e2e/quick-start.test.ts',
  'test/e2e/services/self-healing.test.ts',
  'test/e2e/services/services.test.ts',
  'test/e2e/services/updates.test.ts',
  'test/e2e/storage/wal-power-loss.test.ts',
]

/** The longest files of each suite. They start first, so that no core is idle at the end of the run. */
export const longestTests: readonly string[] = [
  'test/e2e/services/self-healing.test.ts',
  'test/e2e/services/services.test.ts',
  'test/e2e/services/updates.test.ts',
  'test/e2e/stack-source/follow.test.ts',
  'test/e2e/tutorial.test.ts',
  'test/e2e/volumes/backups.test.ts',
  'test/e2e/volumes/copies.test.ts',
  'test/e2e/volumes/identity.test.ts',
  'test/e2e/volumes/moves.test.ts',
  'test/e2e/volumes/rebuild.test.ts',
]

/** Returns the suite that runs the test file. */
export function suiteOf(file: string): Suite {
  if (/^test\/(sim|build|e2e|long|machines)\//.test(file)) {
    return coreTests.includes(file) ? 'short' : 'rest'
  }
  return [...unitTestsWithPrograms, ...slowUnitTests].includes(file) ? 'rest' : 'short'
}

/** Reports whether a test file or script runs the built executable. */
export function needsAgent(file: string): boolean {
  const pattern = /^test\/(build|e2e|long|machines)\/|^scripts\/test\/chaos\.ts$/
  return pattern.test(file) && file !== buildTest
}

/** Lists the test files at a path that is relative to the repository's root. */
export function findTestFiles(path: string): string[] {
  const full = join(root, path)
  if (!existsSync(full)) return []
  if (path.endsWith('.ts')) return path.endsWith('.test.ts') ? [path] : []
  return readdirSync(full, { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.test.ts'))
    .map((name) => join(path, name))
    .sort()
}
