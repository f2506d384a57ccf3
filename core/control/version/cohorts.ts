// Divides the nodes of a service into cohorts, each of which is meant to run one version
// (node-version.ts). The controllers that create and replace tasks run once for each cohort, and see
// only its nodes and tasks.

import { assert, present } from '../../base/assert.ts'
import type { Node } from '../../object/node.ts'
import type { Service } from '../../object/service.ts'
import type { View } from '../../store/view.ts'
import type { Controller } from '../controller.ts'
import { holdsNodes, isFrozenOn, serviceOn } from './node-version.ts'

/** Returns a controller that runs `controllers` for each cohort. The cohort of the newest spec is last. */
export function inCohorts(...controllers: readonly Controller[]): Controller {
  return (pass, service) => {
    const { draft } = pass
    const isUniform = !holdsNodes(service) && service.fallbacks === undefined
    const cohorts = isUniform ? noCohorts : cohortsOf(draft, service)
    for (const [version, nodes] of cohorts) {
      if (version === service) continue
      const part = { ...pass, cohort: nodes }
      for (const controller of controllers) controller(part, version)
      assert(draft.get('service', service.id) === service, 'an older version is never stored')
    }
    const newest = isUniform ? pass : { ...pass, cohort: cohorts.get(service) ?? [] }
    for (const controller of controllers)
      controller(newest, present(draft.get('service', service.id), 'the service'))
  }
}

type Cohorts = ReadonlyMap<Service, readonly Node[]>

const noCohorts: Cohorts = new Map()
const lastCohorts = new WeakMap<
  Service,
  { readonly nodes: readonly Node[]; readonly cohorts: Cohorts }
>()

/** Returns the same lists while it can, so that `tasksIn` and `slotsOf` can reuse their results. */
function cohortsOf(view: View, service: Service): Cohorts {
  const nodes = view.all('node')
  const last = lastCohorts.get(service)
  // Only a fallback depends on more than the service and the nodes.
  if (last?.nodes === nodes && service.fallbacks === undefined) return last.cohorts
  const cohorts = Map.groupBy(
    nodes.filter(({ id }) => !isFrozenOn(service, id)),
    ({ id }) => serviceOn(view, service, id),
  )
  lastCohorts.set(service, { nodes, cohorts })
  return cohorts
}
