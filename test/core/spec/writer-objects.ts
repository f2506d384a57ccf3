// Builds services that write to volumes and directories, for the tests of second writers.

import { namespaceLabel } from '../../../core/object/name-scope.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { Mount, Service, ServiceSpec, TaskSpec } from '../../../core/object/service.ts'
import { sharedVolumesLabel } from '../../../core/object/volume/volume.ts'
import type { Draft } from '../../../core/store/draft.ts'
import { Store } from '../../../core/store/store.ts'
import { service } from '../status/objects.ts'

export interface WriterPlan extends Partial<Omit<Service, 'spec'>> {
  /** Names of volumes, and paths of directories. The default is the volume "data". */
  readonly data?: readonly string[]
  readonly labels?: ServiceSpec['labels']
  readonly mode?: ServiceSpec['mode']
  readonly container?: Partial<TaskSpec['container']>
  readonly placement?: TaskSpec['placement']
}

export const sharing: WriterPlan = { labels: { [sharedVolumesLabel]: 'true' } }
export const scaledToZero: WriterPlan = { mode: { type: 'replicated', replicas: 0 } }

/** A name such as "shop_db" puts the service into the stack "shop", which also owns its volumes. */
export function writer(name: string, plan: WriterPlan = {}): Service {
  const { data = ['data'], labels, mode, container, placement, ...more } = plan
  const ofStack = name.includes('_') ? { [namespaceLabel]: name.replace(/_.*/, '') } : {}
  const mounts = data.map(
    (source): Mount =>
      source.startsWith('/')
        ? { type: 'bind', source, target: source }
        : { type: 'volume', source, target: `/${source}`, volume: { labels: ofStack } },
  )
  const plain = service(
    name,
    { container: { image: 'db:1', mounts, ...container }, placement },
    more,
  )
  const spec = { ...plain.spec, labels: { ...ofStack, ...labels }, mode: mode ?? plain.spec.mode }
  return { ...plain, spec }
}

export function draftOf(objects: readonly ClusterObject[]): Draft {
  const store = new Store()
  store.restore(100, objects)
  return store.draft({ index: 101, nowMs: 0 })
}
