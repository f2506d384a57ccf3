// Produces the cluster-wide metrics of the copies and backups of volumes, and of the scheduled
// backups of the cluster state.

import { cutOf } from '../../../core/object/volume/volume-copy.ts'
import type { BackupStatus } from '../../../core/object/volume/volume-group.ts'
import { isBypassed } from '../../../core/schedule/outside-data.ts'
import { judgeBackup, judgeStateBackup } from '../../../core/schedule/usable-backup.ts'
import { shownStatus } from '../../../core/status/volume/volume-json.ts'
import type { View } from '../../../core/store/view.ts'
import type { Metric } from '../../base/metrics.ts'

/** An absent time is 0, so that an alerting rule about its age also fires in that case. */
function seconds(atMs = 0): number {
  return Math.floor(atMs / 1000)
}

export function volumeMetrics(view: View, labelOf: (id: string) => string): readonly Metric[] {
  const groups = view.all('volume-group')
  const copies = groups.flatMap(({ names, copies, primaryId }) =>
    names.flatMap((volume) =>
      copies.map((copy) => ({
        labels: { volume, node: labelOf(copy.nodeId) },
        value: isBypassed(view, { name: volume, nodeId: primaryId })
          ? 0
          : seconds(cutOf(copy, volume)),
      })),
    ),
  )
  const statuses = groups.flatMap(({ primaryId: nodeId, backups }) =>
    backups.map((status) => ({
      labels: { volume: status.name, node: labelOf(nodeId) },
      status: shownStatus(status, judgeBackup(view, { name: status.name, nodeId })),
    })),
  )
  const backups = (value: (status: BackupStatus) => number | undefined) =>
    statuses.flatMap(({ labels, status }) => {
      const found = value(status)
      return found === undefined ? [] : { labels, value: found }
    })
  const gauge = (name: string, help: string, samples: Metric['samples']): Metric[] =>
    samples.length === 0 ? [] : [{ name: `skep_volume_${name}`, type: 'gauge', help, samples }]
  return [
    ...stateBackupMetrics(view),
    ...gauge(
      'copy_timestamp_seconds',
      'Unix time of the state that the copy on the node holds, or 0 if the copy is incomplete.',
      copies,
    ),
    ...gauge(
      'backup_timestamp_seconds',
      'Unix time of the last successful backup of the volume, or 0 if none is usable.',
      backups(({ backup }) => seconds(backup?.succeededAtMs)),
    ),
    ...gauge(
      'backup_failed',
      '1 if the latest backup of the volume failed.',
      backups(({ backup }) => Number(backup?.error !== undefined)),
    ),
    ...gauge(
      'backup_size_bytes',
      'Size of the data in the last successful backup of the volume.',
      backups(({ sizeBytes }) => sizeBytes),
    ),
    ...gauge(
      'verify_timestamp_seconds',
      'Unix time of the last successful test restore of the volume, or 0 if all have failed.',
      backups(({ verify }) => verify && seconds(verify.succeededAtMs)),
    ),
  ]
}

function stateBackupMetrics(view: View): readonly Metric[] {
  const backup = view.cluster()?.stateBackup
  if (backup === undefined) return []
  const gauge = (name: string, help: string, value: number): Metric => ({
    name: `skep_cluster_backup_${name}`,
    type: 'gauge',
    help,
    samples: [{ labels: {}, value }],
  })
  const help = 'Unix time of the last stored backup of the cluster state, or 0 if none is usable.'
  return [
    gauge('timestamp_seconds', help, seconds(judgeStateBackup(view, backup).atMs)),
    gauge(
      'failed',
      '1 if the latest backup of the cluster state failed.',
      Number(backup.error !== undefined),
    ),
  ]
}
