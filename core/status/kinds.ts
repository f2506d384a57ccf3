// The table of the kinds of condition. The names of the kinds appear in JSON output, metrics and
// alerts, so they must not change. docs/monitoring.md lists them.

import { minuteMs } from '../base/time.ts'

export interface KindRow {
  /** Describes the problem without any names, for the status that a worker shows. */
  readonly summary: string
  /** True if a node finds this kind of problem about itself. */
  readonly isSelfReported?: true
  /** A problem without a rule is shown in the status, but triggers no alert. */
  readonly alert: AlertRule | undefined
}

export interface AlertRule {
  /** How long the problem must last before the alert fires. */
  readonly delayMs: number
  /**
   * Overrides the name of the affected object in the alert. Programs that receive alerts may filter
   * on this text, so it must not change.
   */
  readonly subject?: string
  /** The form of the alert's subject to use at the start of a sentence. */
  readonly sentenceSubject?: string
  /** The phrases that follow the subject, as in "edge-3 is up again" and "edge-3 was down". */
  readonly over: string
  readonly was: string
}

export const conditionKinds = {
  /** A node is down, although it has not been drained and has not left the cluster. */
  node: {
    summary: 'a node is down',
    alert: { delayMs: minuteMs, over: 'is up again', was: 'was down' },
  },
  /**
   * A manager is unreachable, which reduces the cluster's fault tolerance. This is usually a
   * consequence of a node failure.
   */
  managers: {
    summary: 'a manager is unreachable',
    // A problem with the managers needs no alert of its own. If a manager is lost, its node is down,
    // which already triggers an alert. If no node is down, the manager was deliberately drained for
    // maintenance.
    alert: undefined,
  },
  /** The cluster has no leader. This is reported only if `leaderlessSinceMs` is set. */
  leader: {
    summary: 'the cluster has no leader',
    alert: {
      delayMs: 2 * minuteMs,
      subject: 'the leader',
      sentenceSubject: 'The leader',
      over: 'is available again',
      was: 'was unavailable',
    },
  },
  /**
   * A task has failed three times in a row, or will not be restarted. This problem is reported at
   * most once per service.
   */
  'task-fails': {
    summary: 'a task is failing',
    // No delay is needed, because this problem is reported only after the task's third consecutive
    // failure.
    alert: { delayMs: 0, over: 'is no longer failing', was: 'was failing' },
  },
  /**
   * A task is waiting for a node or for another service. This problem is reported at most once per
   * service.
   */
  'task-waits': {
    summary: 'a task is pending',
    alert: { delayMs: minuteMs, over: 'is no longer pending', was: 'was pending' },
  },
  /** A node is not responding or has not reported yet, but it has not been marked as down. */
  'node-unknown': {
    summary: 'a node is not responding',
    // A node that does not respond is soon marked as down.
    alert: undefined,
  },
  /** A node is ready, but other nodes have no path to it on an overlay network. */
  overlay: {
    summary: 'a node cannot be reached on overlay networks',
    alert: { delayMs: minuteMs, over: 'can be reached again', was: 'could not be reached' },
  },
  /** A node has left the cluster, but it is still listed and has not been drained. */
  'node-left': {
    summary: 'a node has left',
    // A node leaves only on request.
    alert: undefined,
  },
  /** `agent node replace` is running or was interrupted. */
  'node-replacement': {
    summary: 'the replacement of a node is unfinished',
    alert: {
      delayMs: 60 * minuteMs,
      over: 'no longer has an unfinished replacement',
      was: 'had an unfinished replacement',
    },
  },
  /** A machine was recently rejected because its join token is expired or used up. */
  'join-token': {
    summary: 'a machine cannot join',
    alert: {
      delayMs: minuteMs,
      over: 'no longer rejects machines',
      was: 'rejected a machine',
    },
  },
  /** An access key expires within ten days, or has expired. */
  'access-key': {
    summary: 'an access key must be replaced',
    alert: { delayMs: 0, over: 'is no longer in use', was: 'had to be replaced' },
  },
  /** The promotion or demotion of a node has not finished. */
  role: {
    summary: 'a promotion or demotion has not finished',
    alert: { delayMs: minuteMs, over: 'has changed its role', was: 'could not change its role' },
  },
  /** A service does not run as specified, for a reason that no other kind covers. */
  service: {
    summary: 'a service is not running as specified',
    // These problems are reported only after a transition has stalled for ten minutes.
    alert: { delayMs: minuteMs, over: 'is running as specified again', was: 'was stalled' },
  },
  /** A worker's manager reports problems or cannot be asked. Only workers report this condition. */
  cluster: {
    summary: 'the cluster has a problem',
    alert: undefined,
  },
  /** An update or a rollback is paused. */
  update: {
    summary: 'an update is paused',
    alert: { delayMs: 0, over: 'no longer has a paused update', was: 'had a paused update' },
  },
  /** An automatic image update was rolled back, or the checks for a new image keep failing. */
  'image-update': {
    summary: 'an automatic image update has failed',
    alert: {
      delayMs: 0,
      over: 'no longer reports this failed automatic update',
      was: 'had a failed automatic update',
    },
  },
  /** A followed stack is deploying or has failed to deploy, or its server has long been unreachable. */
  'stack-source': {
    summary: 'a stack cannot follow its source',
    alert: {
      delayMs: 0,
      over: 'no longer has this problem with its source',
      was: 'had a problem with its source',
    },
  },
  /** A revision of a stack was applied only in part, or its automatic rollback was refused. */
  stack: {
    summary: 'a stack is partly deployed',
    alert: { delayMs: 0, over: 'is no longer partly deployed', was: 'was partly deployed' },
  },
  /** An upgrade of the agents is in progress, waiting for a manager, or paused. */
  upgrade: {
    summary: 'an upgrade of the agents is paused or waiting',
    alert: {
      delayMs: 0,
      sentenceSubject: 'The upgrade',
      over: 'is no longer paused',
      was: 'was paused',
    },
  },
  disk: {
    summary: 'a disk is almost full',
    isSelfReported: true,
    alert: {
      delayMs: 5 * minuteMs,
      over: 'has enough disk space again',
      was: 'was low on disk space',
    },
  },
  /** A node cannot listen on a published port. */
  port: {
    summary: 'a published port is unavailable',
    isSelfReported: true,
    alert: {
      delayMs: minuteMs,
      over: 'is listening on its port again',
      was: 'could not listen on a port',
    },
  },
  /** The connections to a published port keep failing at a task. For a domain, the kind is `host`. */
  traffic: {
    summary: 'connections to a published port are failing',
    // A port scan or a slow start is over before the delay ends (core/base/failure-series.ts).
    alert: {
      delayMs: 3 * minuteMs,
      over: 'no longer has failing connections',
      was: 'had failing connections',
    },
  },
  /** A task's device is absent or keeps disconnecting, or its container has lost it. */
  device: {
    summary: 'a task has lost a device',
    alert: { delayMs: minuteMs, over: 'no longer reports a lost device', was: 'had lost a device' },
  },
  /** A floating address has no holder or several, or another machine uses it. */
  address: {
    summary: 'a floating address is not working',
    alert: { delayMs: minuteMs, over: 'is held by one node again', was: 'was not working' },
  },
  /** The subnet of an overlay network covers an address, a resolver or a route of a node. */
  network: {
    summary: 'the subnet of a network collides with the network of a node',
    alert: { delayMs: minuteMs, over: 'no longer has a collision', was: 'had a collision' },
  },
  /** A task may have been moved away from its data before the cluster tracked volumes. */
  volume: {
    summary: 'a task may be separated from its data',
    alert: undefined,
  },
  /** A service with copies or backups writes its data outside its volumes. */
  'volume-outside': {
    summary: 'a service writes its data outside its volumes',
    alert: {
      delayMs: 0,
      over: 'no longer writes outside its volumes',
      was: 'wrote outside its volumes',
    },
  },
  /** The files of a volume are missing, or are not the data that its tasks have used. */
  'volume-data': {
    summary: 'the data of a volume is missing or was replaced',
    alert: { delayMs: minuteMs, over: 'is available again', was: 'was missing or replaced' },
  },
  /** A container runs beside a task, or in its place, although Skep has not asked for that. */
  'second-writer': {
    summary: 'a service has a second writer or a stray container',
    alert: {
      delayMs: 0,
      over: 'no longer reports an extra container',
      was: 'had an extra container',
    },
  },
  /** A volume has too few current copies, or cannot fail over. */
  'volume-copy': {
    summary: 'a volume lacks a current copy',
    alert: {
      delayMs: 5 * minuteMs,
      over: 'has its copies again',
      was: 'lacked a current copy',
    },
  },
  /** A move of a volume is in progress, has stalled or has recently failed. */
  'volume-move': {
    summary: 'a move of a volume has stalled or failed',
    alert: {
      delayMs: minuteMs,
      over: 'no longer has a stalled or recently failed move',
      was: 'could not move',
    },
  },
  /** A volume has recently failed over to a copy, so its latest changes may be lost. */
  'volume-failover': {
    summary: 'a volume has failed over',
    alert: { delayMs: 0, over: 'has had no further failover', was: 'failed over' },
  },
  /** A volume holds data that Skep has kept instead of overwriting or deleting it. */
  'volume-set-aside': {
    summary: 'data has been set aside',
    alert: { delayMs: 0, over: 'has been removed', was: 'held set-aside data' },
  },
  /** A volume's backup or test restore has failed or is overdue, or its target is unusable. */
  'volume-backup': {
    summary: 'the backups of a volume are not working',
    alert: {
      delayMs: 0,
      over: 'no longer has a backup problem',
      was: 'had a backup problem',
    },
  },
  /** A backup had a warning, its data has shrunk drastically, or no retention covers some backups. */
  'backup-repository': {
    summary: 'stored backups need attention',
    alert: { delayMs: 0, over: 'no longer has a backup warning', was: 'had a backup warning' },
  },
  backup: {
    summary: 'the last backup is out of date',
    alert: {
      delayMs: 0,
      sentenceSubject: 'The last backup',
      over: 'is up to date again',
      was: 'was out of date',
    },
  },
  /**
   * A certificate has expired, or a certificate that is not being renewed will expire within ten
   * days.
   */
  certificate: {
    summary: 'a certificate is expiring or has expired',
    alert: {
      delayMs: 0,
      over: 'has a current certificate again',
      was: 'had an expiring or expired certificate',
    },
  },
  /**
   * A host name has a problem other than an expiring certificate. Either no certificate can be
   * obtained, or requests for the host name do not reach a task.
   */
  host: {
    summary: 'a host name is not working',
    alert: { delayMs: 5 * minuteMs, over: 'is working again', was: 'had a problem' },
  },
  /** The internal CA is being rotated, or the ACME account cannot be updated. */
  authority: {
    summary: 'a certificate authority needs attention',
    // The user has started the change that is unfinished, and all sites keep working.
    alert: undefined,
  },
  /** `agent doctor` finds a problem on a node, or the node's agent has logged an error. */
  machine: {
    summary: 'a node has a system problem',
    isSelfReported: true,
    alert: undefined,
  },
  /** A node's clock is wrong. */
  clock: {
    summary: 'a clock is wrong',
    // A board without a clock battery has a wrong clock after every boot, until NTP responds.
    alert: undefined,
  },
  /** Alerts cannot be delivered to an alert target. */
  'alert-target': {
    summary: 'alerts cannot be delivered',
    alert: undefined,
  },
  /**
   * The agent that answered the request is locked, disconnected or unable to take part in the
   * cluster. Only that agent reports this condition.
   */
  agent: {
    summary: 'an agent cannot take part in the cluster',
    alert: undefined,
  },
  /** An exception has stopped the work on one object or feature (core/base/bugs.ts). */
  bug: {
    summary: 'a bug in Skep has stopped some work',
    isSelfReported: true,
    alert: {
      delayMs: minuteMs,
      over: 'is no longer affected by a bug',
      was: 'was affected by a bug',
    },
  },
} as const satisfies Record<string, KindRow>

export type ConditionKind = keyof typeof conditionKinds

/** Returns the row of a kind, or undefined if only a newer version knows the kind. */
export function kindRowOf(kind: string): KindRow | undefined {
  return Object.hasOwn(conditionKinds, kind) ? conditionKinds[kind as ConditionKind] : undefined
}
