// Warns about the VOLUME paths of a service's image whose data will not be kept. The warning is
// possible only if this node has the image, or if it is the official image of a well-known database.
// In any case, `service ps` reports such a path as soon as
// a task runs (core/status/volume/storage-conditions.ts), and the deployment of a service with copies or
// backups then fails (core/schedule/outside-data.ts).

import { type JsonRecord, record } from '../../core/base/loose-json.ts'
import { nodeName } from '../../core/object/node.ts'
import type { ServiceSpec } from '../../core/object/service.ts'
import { keepsImageVolumes } from '../../core/object/volume/replica-volumes.ts'
import { matchesNode, parseConstraints } from '../../core/spec/constraint.ts'
import { unmountedDatabasePath } from '../../core/spec/databases.ts'
import {
  adviseUnkept,
  describeUnkept,
  deservesWarning,
  findUnkeptVolumes,
  keepsNested,
} from '../../core/spec/image-volumes.ts'
import type { View } from '../../core/store/view.ts'

/** `image` is the engine's description of the service's image. */
export function imageVolumeWarnings(
  view: View,
  spec: ServiceSpec,
  image: JsonRecord,
): readonly string[] {
  if (keepsImageVolumes(spec)) return []
  const { name, task } = spec
  const known = image['Config'] === undefined ? unmountedDatabasePath(spec) : undefined
  const paths = known ? [known] : Object.keys(record(record(image['Config'])['Volumes']))
  const unkept = findUnkeptVolumes(task.container, paths).filter((each) =>
    deservesWarning(each, spec),
  )
  if (unkept.length === 0) return []
  const constraints = parseConstraints(task.placement?.constraints ?? [])
  const nodes = view.all('node').filter((node) => matchesNode(constraints, node))
  return unkept.flatMap((each) => {
    const problem = `${describeUnkept(each)}. ${adviseUnkept(each)}`
    if (each.type !== 'nested' || each.mount.type === 'bind') {
      return [`Service ${name} does not keep its data: ${problem}`]
    }
    const unable = nodes.filter((node) => !keepsNested(node, each.mount))
    if (unable.length === 0) return []
    const names = unable.slice(0, 3).map(nodeName).join(', ')
    const more = unable.length > 3 ? ' and other nodes' : ''
    return [`Service ${name} does not keep its data on ${names}${more}: ${problem}`]
  })
}
