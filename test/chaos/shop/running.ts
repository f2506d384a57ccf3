// Reads what the shop runs from the Docker API and from its pages, without trusting its history.

import { deepStrictEqual } from 'node:assert'
import type { Entrance, Machine } from '../machine.ts'
import { isRunning, read, readState, type ServiceJson, type State, tasksOf } from '../state.ts'
import { floatingAddress, password, ports, remoteService } from './project.ts'
import type { Shop } from './shop.ts'

export type Specs = Readonly<Record<string, ServiceJson['Spec']>>

/** Returns the specs by name, once each service runs one task with the container of its spec. */
export function settledSpecs(shop: Shop): Promise<Specs> {
  return shop.until('tasks that match their services', () => readSpecs(shop))
}

/** Waits until the shop runs exactly these specs, which include the digests. */
export async function awaitSpecs(shop: Shop, expected: Specs): Promise<void> {
  await shop.until('return to the earlier specs and digests', async () => {
    deepStrictEqual(await readSpecs(shop), expected)
    return true
  })
  await awaitPages(shop)
}

async function readSpecs({ manager }: Shop): Promise<Specs> {
  const state = await readLocalState(manager)
  for (const service of state.services) {
    const tasks = tasksOf(state, service).filter(isRunning)
    const containers = tasks.map(({ Spec }) => Spec.ContainerSpec)
    deepStrictEqual(containers, [service.Spec.TaskTemplate.ContainerSpec])
  }
  return Object.fromEntries(state.services.map(({ Spec }) => [Spec.Name, Spec]))
}

/** Leaves out the service of the offline node, which has its own check. */
async function readLocalState(manager: Machine): Promise<State> {
  const state = await readState(manager)
  const remote = state.services.find(({ Spec }) => Spec.Name === remoteService)
  return {
    nodes: state.nodes,
    services: state.services.filter((service) => service !== remote),
    tasks: state.tasks.filter(({ ServiceID }) => ServiceID !== remote?.ID),
  }
}

export async function runningTaskIds({ manager }: Shop): Promise<readonly string[]> {
  const { tasks } = await readLocalState(manager)
  return tasks
    .filter(isRunning)
    .map(({ ID }) => ID)
    .sort()
}

/** Waits until each page comes from the image that the operator expects. */
export async function awaitPages(shop: Shop): Promise<void> {
  for (const page of ['admin', 'front'] as const) {
    const text = `version ${shop.images[page]} `
    await shop.until(`${text}of ${page}`, async () => {
      const response = await get(shop, shop.manager.entrance, `:${ports[page]}/`)
      if (!response.includes(text)) throw new Error(response)
      return true
    })
  }
}

export async function requireLabels(
  { manager }: Shop,
  service: string,
  expected: readonly string[],
): Promise<void> {
  const { Spec } = await read<ServiceJson>(manager, `/services/${service}`)
  const labels = Object.entries(Spec.Labels).map((label) => label.join('='))
  const lost = expected.filter((label) => !labels.includes(label))
  if (lost.length > 0) throw new Error(`${service} has lost ${lost.join(', ')}`)
}

export async function requirePassword(shop: Shop, domain: string, path: string): Promise<void> {
  const request = (...flags: readonly string[]): Promise<string> =>
    get(shop, { enter: [], address: floatingAddress }, path, '-H', `Host: ${domain}`, ...flags)
  await shop.until(`page of ${domain}`, async () =>
    /^\S+ 200/.test(await request('-u', `ann:${password}`)),
  )
  const refusal = await shop.until('response', async () => (await request()) || undefined)
  if (!/^\S+ 401/.test(refusal))
    throw new Error(`a client of ${domain} without a password got ${refusal}`)
}

/** Returns a response with its header. `rest` is the part of the URL that follows the address. */
export async function get(
  { site }: Shop,
  { enter, address }: Entrance,
  rest: string,
  ...flags: readonly string[]
): Promise<string> {
  const curl = ['curl', '-si', '--noproxy', '*', '-m', '5', ...flags, `http://${address}${rest}`]
  return (await site.lab.runOnSwitch([...enter, ...curl])).stdout
}
