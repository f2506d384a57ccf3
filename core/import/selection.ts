// Selects the services of an import. Swarm's and Skep's networks are not connected, and a volume
// must have its writers in one cluster, so stacks that share either must move together.

import { shellWord } from '../base/shell-word.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isNodeNetwork } from '../object/network.ts'
import { isDirectoryName } from '../object/volume/volume.ts'
import { writtenData } from '../spec/writers.ts'
import { formatNames } from '../status/wording.ts'
import type { PlanContext } from './context.ts'
import type { SeenService } from './snapshot.ts'

export function selectServices(context: PlanContext): readonly SeenService[] {
  const { swarm, names, included, obstacles, notes } = context
  const all = [...new Set(swarm.services.map(unitOf))]
  for (const name of names.filter((each) => !all.includes(each))) {
    obstacles.push(
      `The Swarm has neither a stack nor a separate service named ${name}. It has ${formatNames(all) || 'no services'}.`,
    )
  }
  const named = names.length === 0 ? all : all.filter((name) => names.includes(name))
  const uses = swarm.services.flatMap((service) =>
    sharedObjects(service).map((object) => ({ object, unit: unitOf(service) })),
  )
  const users = Map.groupBy(uses, ({ object }) => object)
  // The loop also visits the names that it adds.
  const needed = new Set(named)
  for (const name of needed) {
    for (const { object } of uses.filter(({ unit }) => unit === name)) {
      const units = [...new Set(users.get(object)?.map(({ unit }) => unit))]
      users.delete(object)
      if (units.length > 1)
        notes.push(`${formatNames(units)} share the ${object}, and must move together.`)
      for (const unit of units) needed.add(unit)
    }
  }
  if (needed.size > named.length) {
    obstacles.push(
      `The move would separate ${formatNames(named)} from ${formatNames([...needed].slice(named.length))}. Import all of them: ${[...needed].map(shellWord).join(' ')}`,
    )
  }
  const services = swarm.services.filter((service) => named.includes(unitOf(service)))
  for (const name of included.filter((each) => !services.some(({ spec }) => spec.name === each))) {
    obstacles.push(
      `--include ${name} is not among the imported services. Use the name that "docker service ls" shows.`,
    )
  }
  return services
}

/** A service outside any stack moves separately, under its own name. */
function unitOf({ spec }: SeenService): string {
  return spec.labels[namespaceLabel] ?? spec.name
}

function sharedObjects({ spec: { task } }: SeenService): readonly string[] {
  return [
    ...task.networks.flatMap(({ target }) => (isNodeNetwork(target) ? [] : `network ${target}`)),
    ...writtenData(task).flatMap((name) => (isDirectoryName(name) ? [] : `volume ${name}`)),
  ]
}
