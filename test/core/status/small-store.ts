// Lists all objects of a small cluster. Restoring them into another store reveals what has changed.

import { type ClusterObject, objectKinds } from '../../../core/object/object.ts'
import type { SmallCluster } from '../machine/support/small-cluster.ts'

export function objectsOf({ view }: SmallCluster): readonly ClusterObject[] {
  return objectKinds.flatMap((kind): readonly ClusterObject[] => view.all(kind))
}
