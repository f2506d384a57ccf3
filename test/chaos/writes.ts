// Sends a steady stream of writes, so that every fault interrupts some, and checks after each round
// that all acknowledged writes still exist.

import { absent, present } from './ledger.ts'
import type { Machine } from './machine.ts'
import { pick, type Site } from './site.ts'
import { type NamedJson, read, readState, versionOf } from './state.ts'
import { ports } from './workloads.ts'

const secretPrefix = 'write-'

/** Appends a number to the counter's file, through the published port of the given machine. */
export function writeNumber(site: Site, machine: Machine, number: number): Promise<void> {
  return site.ledger.write(`counter entry ${number}`, present, async () => {
    return (await site.fetch(machine, ports.counter, `append?${number}`)) === 'synced'
  })
}

export function writeSecret(site: Site, manager: Machine, number: number): Promise<void> {
  const body = { Name: `${secretPrefix}${number}`, Data: btoa(`${number}`) }
  return site.ledger.write(`secret ${body.Name}`, present, async () => {
    const ask = { method: 'POST', path: '/secrets/create', body, timeoutMs: 3_000 }
    return (await manager.request(ask)).status === 201
  })
}

/**
 * Checks the ledger against the recovered cluster, and returns the number of newly checked writes.
 * It then removes the checked secrets, and the next audit checks those removals.
 */
export async function auditWrites(site: Site): Promise<number> {
  const manager = pick(site.managers, 0)
  const old = await read<readonly NamedJson[]>(manager, '/secrets')
  const { checked, losses } = await site.ledger.audit(() => readValues(site, manager))
  if (losses.length > 0) {
    const examples = losses.slice(0, 10).join('; ')
    site.problems.add(`${losses.length} acknowledged writes were lost: ${examples}.`)
    return checked
  }
  const removals = old
    .filter(({ Spec }) => Spec.Name.startsWith(secretPrefix))
    .map(({ ID, Spec }) =>
      site.ledger.write(`secret ${Spec.Name}`, absent, async () => {
        return (await manager.request({ method: 'DELETE', path: `/secrets/${ID}` })).status === 204
      }),
    )
  await Promise.allSettled(removals)
  return checked
}

/** Returns the current value of every key that the clients and the operations write. */
async function readValues(site: Site, manager: Machine): Promise<ReadonlyMap<string, string>> {
  const values = new Map<string, string>()
  const { nodes, services } = await readState(manager)
  for (const { Description, Spec } of nodes) {
    values.set(`role of ${Description.Hostname}`, Spec.Role)
    values.set(`availability of ${Description.Hostname}`, Spec.Availability)
    values.set(`label of ${Description.Hostname}`, Spec.Labels?.['round'] ?? absent)
  }
  for (const { Spec } of services) {
    values.set(`service ${Spec.Name}`, present)
    values.set(`version of ${Spec.Name}`, versionOf(Spec.TaskTemplate))
    values.set(`replicas of ${Spec.Name}`, `${Spec.Mode.Replicated?.Replicas}`)
  }
  for (const kind of ['config', 'secret']) {
    const objects = await read<readonly NamedJson[]>(manager, `/${kind}s`)
    for (const { Spec } of objects) values.set(`${kind} ${Spec.Name}`, present)
  }
  const numbers = await site.fetch(manager, ports.counter, 'numbers')
  if (!numbers.endsWith('end'))
    throw new Error(`the counter responds with "${numbers.slice(-200)}"`)
  for (const line of numbers.split('\n')) values.set(`counter entry ${line}`, present)
  return values
}
