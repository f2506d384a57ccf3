// Lists every event that may be logged at the level `error`. An error means that the operator must
// act, so `agent status` has to report it. The type `Log` accepts no other event at that level.
//
// To log a new error, add one of two kinds of entries:
//
//   { coveredBy }        A condition of that kind (core/status) already reports the problem.
//   { text, remedy, … }  The node reports the error as a finding in its description, until the error
//                        ends (agent/doctor/logged-errors.ts). Every manager then shows it.
//
// If the operator has nothing to do, log a warning instead.

import { incidentMs } from './bugs.ts'

export interface ReportedError {
  /** Describes the problem in lower case. The logged reason is appended to this text. */
  readonly text: string
  readonly remedy: string
  /** The log events, of any level, that show that the problem is over. */
  readonly endsWith?: readonly string[]
  /**
   * The problem is over if the error is not logged again within this time. Without this field, the
   * problem lasts until an event of `endsWith` is logged or the agent restarts.
   */
  readonly quietMs?: number
}

export interface CoveredError {
  /** The `ConditionKind` that reports the problem. */
  readonly coveredBy: string
}

const incidentEnd = 'this problem clears after 10 minutes, or when you restart the agent'

/** This exceeds the longest pause of the repair loop, which is a minute. */
export const conflictQuietMs = 90_000

const freeMemory =
  'find the largest tasks with "agent top", and move them to another node or limit them with --limit-memory'
export const checkDisk = 'check that the disk has free space and is writable'

/** Returns the entry for an error that only a bug in the agent should cause. */
function bug(text: string): ReportedError {
  const remedy = `read the agent's log with "agent node logs", and report the error as a bug; ${incidentEnd}`
  return { text, remedy, quietMs: incidentMs }
}

/** Returns the entry for an operation that is retried, and that logs the error at every attempt. */
function retried(text: string, remedy: string, retryMs: number): ReportedError {
  return { text, remedy: `${remedy}; the agent retries automatically`, quietMs: retryMs + 5_000 }
}

const damagedSnapshot: ReportedError = {
  text: 'a snapshot of the cluster state is damaged',
  remedy: `check the disk with "dmesg --level=err", and replace it if it is failing; ${incidentEnd}`,
  quietMs: incidentMs,
}

export const errorEvents = {
  'access-log.failed': {
    text: 'an access log cannot be saved, so lines are lost',
    remedy: `${checkDisk}; ${incidentEnd}`,
    endsWith: ['access-log.recovered', 'cluster.left'],
    quietMs: incidentMs,
  },
  'acme.failed': bug('a certificate request failed unexpectedly'),
  // Managers recognize this text and that of `agent.hung` (core/control/upgrade/upgrade-crashes.ts).
  'agent.crashed': {
    text: 'the agent crashed and was restarted',
    remedy: `read the agent's log on that machine, and look for the event agent.fatal; ${incidentEnd}`,
    quietMs: incidentMs,
  },
  // The agent exits, so its node is down.
  'agent.failed': { coveredBy: 'node' },
  // The next run of the agent logs `agent.crashed`.
  'agent.fatal': { coveredBy: 'machine' },
  'agent.hung': {
    text: 'the agent stopped responding, and systemd restarted it',
    remedy: `check with "agent top" whether the machine is overloaded or low on memory; ${incidentEnd}`,
    quietMs: incidentMs,
  },
  'assignments.not-stored': retried("the node's tasks cannot be saved", checkDisk, 10_000),
  'bug.contained': { coveredBy: 'bug' },
  'certificate.job-failed': retried(
    'a certificate cannot be processed',
    'read the agent\'s log with "agent node logs"',
    30_000,
  ),
  'cluster.split': {
    text: 'the cluster is split, because two of its managers were recovered separately',
    remedy:
      'the two parts are never merged, and may run the same services twice; choose the part to keep, and on every node of the other part run "agent leave --force", which erases the changes made in that part, and join again',
    endsWith: ['cluster.split-ended', 'cluster.left'],
  },
  'container.hiding-not-followed': retried(
    'the autolock setting cannot be applied to the files of a container',
    checkDisk,
    60_000,
  ),
  'container.unheard': retried(
    'a container cannot be watched',
    'check that the agent has not run out of file descriptors',
    1_000,
  ),
  'cpu.starved': {
    text: 'the agent is short of CPU time, so its ports and heartbeats may be late',
    remedy: 'limit that service with --limit-cpu, or move it to another node',
    endsWith: ['cpu.recovered'],
  },
  'disk.full': {
    text: 'the manager cannot write the cluster state because its disk is full',
    remedy: 'free some disk space; the agent retries automatically',
    endsWith: ['disk.has-room', 'manager.closed', 'cluster.left'],
  },
  'engine.failed': bug('a request to the built-in runtime failed unexpectedly'),
  'health.not-started': {
    text: 'health checks cannot be started, because the machine has run out of processes',
    remedy: `restart or remove the service that leaks them, or limit it with --limit-pids; ${incidentEnd}`,
    quietMs: incidentMs,
  },
  'host-network.conflict': {
    text: "another program keeps undoing Skep's network settings, which interrupts the traffic of containers",
    remedy:
      'configure the network manager or firewall of that machine to leave these settings alone; this problem clears 90 seconds after the last repair',
    quietMs: conflictQuietMs,
  },
  'hosts.authentication-failed': {
    text: 'requests are rejected because their authentication server is not available',
    remedy:
      'check the server and its URL in the labels of the guarded service; this problem clears when the server responds, or a minute after the last failure',
    endsWith: ['hosts.authentication-recovered'],
    quietMs: 70_000,
  },
  'hosts.connection-failed': bug('an HTTP connection failed unexpectedly'),
  'hosts.no-tls': {
    text: 'HTTPS connections fail because a certificate cannot be used',
    remedy: `check the certificates with "agent host ls"; ${incidentEnd}`,
    quietMs: incidentMs,
  },
  'hosts.not-served': {
    text: 'host names are not served',
    remedy: 'check that the agent has not run out of memory, threads or file descriptors',
    endsWith: ['hosts.recovered', 'cluster.left'],
  },
  'http.failed': bug('an API request failed unexpectedly'),
  'image.deleted': {
    text: 'an image that services need to start or roll back was deleted, for example by "docker image prune", and is in no registry',
    remedy:
      'build, push or load the image again; this problem clears when the image is back or no longer needed, or when you restart the agent',
    // The images are checked every minute, after any transfers.
    quietMs: 150_000,
  },
  'ingress.failed': { coveredBy: 'port' },
  'ingress.full': {
    text: 'clients lost connections because a port was full',
    remedy:
      'find the client in the event ingress.full with "agent node logs" and block it in a firewall, or spread the clients over more nodes; if file descriptors ran out, raise LimitNOFILE in the systemd unit; this problem clears 5 minutes after the port was last full',
    quietMs: 5 * 60_000,
  },
  'lan.address-conflict': {
    text: "a task's address on the LAN is used twice",
    remedy:
      'give the device or the service another address, and exclude it from the range of the DHCP server',
    quietMs: 40_000,
  },
  'log-driver.failed': {
    text: 'container logs cannot be sent to their log server',
    remedy:
      'start the log server, or correct the log driver and its options; the node keeps the lines and sends them later, unless they are rotated away first',
    endsWith: ['log-driver.failure-ended'],
  },
  'log-driver.lines-lost': {
    text: 'log lines may have been rotated away before they were sent to their log server',
    remedy: `raise the log option cache-max-size or cache-max-file; ${incidentEnd}`,
    quietMs: incidentMs,
  },
  'log-driver.unlimited': {
    text: 'Docker does not rotate a log that is filling the disk',
    remedy:
      'replace the task with "agent service update --force SERVICE", after which its log is deleted; if the service names a log driver, also set the option max-size',
    // The logs are examined every minute while space is short.
    quietMs: 75_000,
  },
  'logs.failed': bug('the logs of a task could not be sent'),
  'manager.keys-not-sealed': retried(
    "the autolock setting cannot be applied to the manager's files",
    checkDisk,
    10_000,
  ),
  'manager.stopped': { coveredBy: 'agent' },
  'memory.low': {
    text: 'the machine is low on memory, so its programs may stall or be killed',
    remedy: freeMemory,
    endsWith: ['memory.recovered'],
  },
  'memory.process-killed': {
    text: 'the machine ran out of memory, and the kernel killed a process',
    remedy: `${freeMemory}; this problem clears after 10 minutes`,
    quietMs: incidentMs,
  },
  'node.expelled': { coveredBy: 'agent' },
  'overlay.failed': {
    text: 'overlay networks have stopped forwarding packets',
    remedy: 'restart the agent',
    endsWith: ['cluster.left'],
  },
  'overlay.network-failed': {
    text: 'an overlay network cannot be set up',
    remedy: 'fix the cause, and then restart the agent',
    endsWith: ['overlay.recovered', 'cluster.left'],
  },
  'overlay.no-data-plane': {
    text: 'overlay networks cannot be started',
    remedy: 'fix the cause, and then restart the agent',
    endsWith: ['overlay.recovered', 'cluster.left'],
  },
  'overlay.not-followed': bug('a change of the overlay networks could not be applied'),
  'overlay.refused': bug('the overlay data plane rejected a change'),
  'peer.twin': {
    text: 'a clone of its disk was booted on another machine',
    remedy:
      'change nothing on this node; shut the clone down, or make it a node of its own: run "agent leave --force" ON THE CLONE, which erases the copied keys and cluster state, and join again',
    endsWith: ['peer.twin-gone', 'cluster.left'],
  },
  'processes.exhausted': {
    text: 'a container cannot start more processes or threads',
    remedy:
      'restart that service if it leaks them; otherwise raise its --limit-pids, or move it to another node',
    endsWith: ['processes.recovered'],
  },
  'raft.leadership-unstable': {
    text: 'the manager keeps losing its leadership, so changes to the cluster may fail',
    remedy: `check the CPU load and the disk of each manager, and the network between the managers; drain an overloaded manager; ${incidentEnd}`,
    endsWith: ['manager.closed', 'cluster.left'],
    quietMs: incidentMs,
  },
  'raft.letter-unfit': bug('a Raft message could not be encoded'),
  'raft.piece-failed': bug('a snapshot could not be sent to another manager'),
  'raft.piece-lost': damagedSnapshot,
  'runtime.volumes-left': {
    text: 'the runtime was switched, so tasks cannot use the volumes of the former runtime',
    remedy:
      'restore the former --runtime, and move the volumes away with "agent volume mv"; if you do not need them, "agent restart" clears this problem',
    endsWith: ['cluster.left'],
  },
  'snapshot.damaged': damagedSnapshot,
  // The next attempt follows only after more changes, which an idle cluster may never make.
  'snapshot.failed': {
    text: 'a snapshot of the cluster state could not be saved',
    remedy: `${checkDisk}; ${incidentEnd}`,
    endsWith: ['snapshot.saved', 'disk.has-room', 'manager.closed', 'cluster.left'],
    quietMs: incidentMs,
  },
  // `Damages` (agent/storage/damage.ts) reports each file until it has been dealt with.
  'storage.unreadable': { coveredBy: 'machine' },
  'traffic.failed': {
    text: 'the traffic process failed and was replaced, so connections to published ports and domains were closed',
    remedy: `look for the event traffic.failed with "agent node logs", and report a crash as a bug; ${incidentEnd}`,
    quietMs: incidentMs,
  },
  'traffic.stalled': {
    text: 'the traffic process is waiting for a CPU or a disk, so published ports, domains and DNS do not respond',
    remedy: 'check with "agent top" whether the machine is overloaded or low on memory',
    endsWith: ['traffic.responding', 'cluster.left'],
  },
  // This error is fatal.
  'wal.failed': { coveredBy: 'machine' },
  // The manager also logs `disk.full`.
  'wal.full': { coveredBy: 'machine' },
} as const satisfies Readonly<Record<string, ReportedError | CoveredError>>

export type ErrorEvent = keyof typeof errorEvents
