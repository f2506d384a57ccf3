// Computes the totals that GET /system/df has from API 1.52 on, from the lists of older versions.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import { isOn, type RequestContext } from './request-context.ts'

export const usageVersion = '1.52'

interface Kind {
  /** The value of the parameter `type`. */
  readonly type: string
  readonly listName: string
  readonly usageName: string
  readonly isActive: (item: JsonRecord) => boolean
  /** Returns the space that only this item takes. A negative size is unknown. */
  readonly ownBytes: (item: JsonRecord) => number
}

const kinds: readonly Kind[] = [
  {
    type: 'image',
    listName: 'Images',
    usageName: 'ImageUsage',
    isActive: (image) => image['Containers'] !== 0,
    ownBytes: (image) => number(image['Size']) - Math.max(0, number(image['SharedSize'])),
  },
  {
    type: 'container',
    listName: 'Containers',
    usageName: 'ContainerUsage',
    isActive: (container) => ['running', 'paused', 'restarting'].includes(text(container['State'])),
    ownBytes: (container) => number(container['SizeRw']),
  },
  {
    type: 'volume',
    listName: 'Volumes',
    usageName: 'VolumeUsage',
    isActive: (volume) => number(record(volume['UsageData'])['RefCount']) > 0,
    ownBytes: (volume) => number(record(volume['UsageData'])['Size']),
  },
  {
    type: 'build-cache',
    listName: 'BuildCache',
    usageName: 'BuildCacheUsage',
    isActive: (cache) => cache['InUse'] === true,
    ownBytes: (cache) => (cache['Shared'] === true ? 0 : number(cache['Size'])),
  },
]

/**
 * Converts an older response to that of API 1.52. As in Docker, the lists move into the totals with
 * `verbose`, and otherwise stay where they were. Throws `bad-request` for an unknown type.
 */
export function withUsage(call: RequestContext, lists: JsonRecord): JsonRecord {
  const types = call.query.getAll('type')
  const unknown = types.find((type) => !kinds.some((kind) => kind.type === type))
  if (unknown !== undefined) throw new CodedError('bad-request', `unknown object type: ${unknown}`)
  const isVerbose = isOn(call, 'verbose')
  const asked = kinds.filter(({ type }) => types.length === 0 || types.includes(type))
  const totals = asked.map(({ type, listName, usageName, isActive, ownBytes }) => {
    const items = list(lists[listName]).map(record)
    const sum = (some: readonly JsonRecord[]): number =>
      some.reduce((bytes, item) => bytes + Math.max(0, ownBytes(item)), 0)
    const TotalSize = type === 'image' ? number(lists['LayersSize']) : sum(items)
    const usage = {
      TotalCount: items.length,
      ActiveCount: items.filter(isActive).length,
      TotalSize,
      // The containerd image store counts a shared compressed layer as each image's own.
      Reclaimable: Math.min(TotalSize, sum(items.filter((item) => !isActive(item)))),
      Items: isVerbose ? items : undefined,
    }
    return [usageName, usage] as const
  })
  return { ...(isVerbose ? {} : lists), ...Object.fromEntries(totals) }
}
