// Converts the stamp of a backup to and from restic's tags, such as "skep.epoch=2".

import { defined } from '../../../core/base/defined.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import type { BackupStamp } from '../../../core/object/volume/retention.ts'

export function tagsOf(stamp: BackupStamp): string[] {
  const values = {
    cluster: stamp.origin.clusterId,
    data: stamp.origin.id,
    epoch: stamp.origin.epoch,
    node: stamp.origin.nodeId,
    sequence: stamp.sequence,
    weight: stamp.weightBytes,
    elapsed: stamp.elapsedMs,
    boot: stamp.bootId || undefined,
    uptime: stamp.bootMs,
    'shrank-from': stamp.shrankFromId,
    accepted: stamp.acceptedSequence || undefined,
  }
  return Object.entries(defined(values)).map(([key, value]) => `skep.${key}=${value}`)
}

/** Returns undefined unless the tags name an origin. */
export function stampOf(tags: readonly string[]): BackupStamp | undefined {
  const matches = tags.map((tag) => /^skep\.([a-z-]+)=([\w-]{1,64})$/.exec(tag))
  const values = new Map(matches.map((match) => [match?.[1], match?.[2]]))
  const count = (key: string): number => Number(/^\d{1,15}$/.exec(values.get(key) ?? '')?.[0] ?? 0)
  const [clusterId, id, nodeId] = ['cluster', 'data', 'node'].map((key) => values.get(key))
  if (clusterId === undefined || id === undefined || nodeId === undefined) return undefined
  return {
    origin: { clusterId, id, epoch: count('epoch'), nodeId: asId<NodeId>(nodeId) },
    sequence: count('sequence'),
    weightBytes: count('weight'),
    elapsedMs: count('elapsed'),
    bootId: values.get('boot') ?? '',
    bootMs: count('uptime'),
    ...defined({ shrankFromId: values.get('shrank-from') }),
    acceptedSequence: count('accepted'),
  }
}
