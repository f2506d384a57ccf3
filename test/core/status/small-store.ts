// What a small cluster has in its store, to be restored into another one: that says what has changed.

import { type ClusterObject, objectKinds } from '../../../core/object/object.ts'
import type { SmallCluster } from '../machine/support/small-cluster.ts'

export function objectsOf({ view }: SmallCluster): readonly ClusterObject[] {
  return objectKinds.flatMap((kind): readonly ClusterObject[] => view.all(kind))
}
