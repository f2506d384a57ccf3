// The witness is a temporary service with a replica on each node. It shows whether a fault reaches a
// service that does not depend on it. The shop's own services cannot, because each has one replica.

import { deepStrictEqual } from 'node:assert'
import type { Machine } from '../machine.ts'
import { isRunning, type PlacedTask, readState, readTasks } from '../state.ts'
import { detached, imageName } from '../workloads.ts'
import { ports } from './project.ts'
import { get } from './running.ts'
import type { Shop } from './shop.ts'

/** Runs the witness during `act`, and requires that it keeps its tasks. */
export async function withWitness(shop: Shop, act: () => Promise<void>): Promise<void> {
  const summarize = (tasks: readonly PlacedTask[]): readonly string[] =>
    tasks.map(({ ID, node, Status }) => `${ID} ${node} ${Status.State}`).sort()
  const before = await createWitness(shop)
  await act()
  deepStrictEqual(summarize(await readTasks(shop, 'witness')), summarize(before))
  await shop.run('service', 'rm', 'witness')
}

export async function createWitness(shop: Shop): Promise<readonly PlacedTask[]> {
  const { machines, remotes } = shop.site
  const constraints = remotes.map(({ name }) => `--constraint=node.hostname!=${name}`)
  const tasks = await createService(
    shop,
    'witness',
    machines.length,
    `-p=${ports.witness}:80`,
    ...constraints,
  )
  deepStrictEqual(
    tasks.map(({ node }) => node).sort(),
    machines.map(({ name }) => name),
  )
  await awaitAnswers(shop, machines)
  return tasks
}

/** Creates a service, waits until its replicas run, and returns all of its tasks. */
export async function createService(
  shop: Shop,
  name: string,
  replicas: number,
  ...flags: readonly string[]
): Promise<readonly PlacedTask[]> {
  const create = ['service', 'create', ...detached, `--name=${name}`, `--replicas=${replicas}`]
  await shop.run(...create, ...flags, imageName)
  return shop.until(`running tasks of ${name}`, async () => {
    const tasks = await readTasks(shop, name)
    return tasks.filter(isRunning).length === replicas && tasks
  })
}

/** Waits until the witness has answered at the port of each machine. */
export async function awaitAnswers(shop: Shop, machines: readonly Machine[]): Promise<void> {
  for (const { name, entrance } of machines) {
    await shop.until(`answer of the witness on ${name}`, async () =>
      /^\S+ 200/.test(await get(shop, entrance, `:${ports.witness}/name`)),
    )
  }
}

export async function awaitNodeState(
  shop: Shop,
  { name }: Machine,
  state: 'ready' | 'down',
): Promise<void> {
  await shop.until(`state ${state} of ${name}`, async () => {
    const { nodes } = await readState(shop.manager)
    return nodes.find(({ Description }) => Description.Hostname === name)?.Status.State === state
  })
}
