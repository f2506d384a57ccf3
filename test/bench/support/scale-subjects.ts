// Defines the kinds of object that scale.bench.ts and scale-idle.bench.ts create in large numbers,
// and how each kind is used.

import { join } from 'node:path'
import { waitFor } from '../../support/wait.ts'
import { bareChangeMs } from './scale-floor.ts'
import type { ScaleNode, ScalePlan } from './scale-node.ts'

export interface Subject {
  readonly name: string
  /** A heading that describes the objects and how they are grouped. */
  readonly title: string
  /** A typical number of objects, and about three and ten times that number. */
  readonly sizes: readonly [number, number, number]
  /** The number of objects in a part, which is the unit of creation and removal. */
  readonly perPart: number
  readonly prepare?: (node: ScaleNode) => Promise<void>
  /** Creates the part's prerequisites and returns the plan of its service. */
  readonly plan: (node: ScaleNode, part: number) => Promise<ScalePlan>
  /** Removes the part's prerequisites after its service has been removed. */
  readonly clear?: (node: ScaleNode, part: number) => Promise<void>
  /**
   * Returns the kernel's unavoidable cost for a change at this size, if that cost grows with the
   * size.
   */
  readonly floorMs?: (size: number) => number
  readonly useName: string
  /** Uses the part repeatedly, and returns the number of uses. */
  readonly use: (node: ScaleNode, part: number) => Promise<number>
  readonly listPath: string
}

const requests = 100
const questionsMs = 200

export function serviceOf(part: number): string {
  return `s${part}`
}

const services: Subject = {
  name: 'services',
  title: 'services, each with a container on this node',
  sizes: [100, 300, 1_000],
  perPart: 1,
  listPath: '/services?status=true',
  plan: async (_node, part) => ({ name: serviceOf(part) }),
  useName: 'one inspected, with its tasks',
  use: async (node, part) => {
    for (let count = 0; count < requests; count++) {
      await node.client.json('GET', `/services/${serviceOf(part)}`)
      await node.tasks(serviceOf(part))
    }
    return requests
  },
}

const networks: Subject = {
  name: 'networks',
  title: 'networks, each with a container on this node',
  sizes: [10, 30, 100],
  perPart: 1,
  listPath: '/networks',
  plan: async ({ client }, part) => {
    await client.json('POST', '/networks/create', { Name: `n${part}`, Driver: 'overlay' })
    return { name: serviceOf(part), networks: [`n${part}`] }
  },
  clear: async ({ client }, part) => {
    await waitFor({ what: 'end of a network', timeoutMs: 30_000 }, async () => {
      await client.json('DELETE', `/networks/n${part}`)
      return true
    })
  },
  useName: 'a DNS query',
  use: (node, part) => askNames(node, { from: serviceOf(part), name: serviceOf(part) }),
}

const portsEach = 10

function portOf(part: number, index: number): number {
  return 10_000 + part * portsEach + index
}

const ports: Subject = {
  name: 'ports',
  title: `published ports, ${portsEach} to a service`,
  sizes: [100, 300, 1_000],
  perPart: portsEach,
  listPath: '/services?status=true',
  plan: async (_node, part) => ({
    name: serviceOf(part),
    ports: Array.from({ length: portsEach }, (_, index) => portOf(part, index)),
  }),
  useName: 'a request on a new connection',
  use: (node, part) => askPages(node, [`http://${node.agent.host.address}:${portOf(part, 0)}`]),
}

const namesEach = 10

function hostOf(part: number, index: number): string {
  return `h${index}.${serviceOf(part)}.lan`
}

const hosts: Subject = {
  name: 'hosts',
  title: `host names with certificates, ${namesEach} to a service`,
  sizes: [100, 300, 1_000],
  perPart: namesEach,
  listPath: '/skep/hosts',
  plan: async (_node, part) => {
    const names = Array.from({ length: namesEach }, (_, index) => hostOf(part, index))
    return { name: serviceOf(part), labels: { 'skep.host': names.join() } }
  },
  useName: 'a request by HTTPS',
  use: (node, part) => {
    const name = hostOf(part, namesEach - 1)
    const place = `${name}:443:${node.agent.host.address}`
    return askPages(node, ['--insecure', '--resolve', place, `https://${name}`])
  },
}

const askers = 10

const names: Subject = {
  name: 'names',
  title: `names with VIPs on one overlay, known to ${askers} containers on this node`,
  sizes: [100, 300, 1_000],
  perPart: 1,
  listPath: '/services?status=true',
  prepare: async (node) => {
    await makeLargeNetwork(node)
    await node.create({ name: 'asker', replicas: askers, networks: ['large'] })
    await node.settle(['asker'])
  },
  plan: async (_node, part) => ({ name: serviceOf(part), replicas: 0, networks: ['large'] }),
  useName: 'a DNS query',
  use: (node, part) => askNames(node, { from: 'asker', name: serviceOf(part) }),
}

/**
 * Each container has the VIP rules in its own namespace, so changing one service updates all
 * containers.
 */
const neighbors: Subject = {
  name: 'neighbors',
  title: 'services on one overlay, each with a container on this node',
  sizes: [10, 30, 100],
  perPart: 1,
  listPath: '/services?status=true',
  prepare: makeLargeNetwork,
  floorMs: bareChangeMs,
  plan: async (_node, part) => ({ name: serviceOf(part), networks: ['large'] }),
  useName: 'a DNS query',
  use: (node, part) => askNames(node, { from: serviceOf(0), name: serviceOf(part) }),
}

const subjects: readonly Subject[] = [services, networks, ports, hosts, names, neighbors]

/** Returns the subjects with these names, or all subjects if no name is given. */
export function chooseSubjects(asked: readonly string[]): readonly Subject[] {
  const chosen = subjects.filter(({ name }) => asked.length === 0 || asked.includes(name))
  if (chosen.length >= asked.length) return chosen
  throw new Error(`subjects: ${subjects.map(({ name }) => name).join(', ')}`)
}

/** Creates these parts and waits until they are running. */
export async function makeParts(
  node: ScaleNode,
  subject: Subject,
  { from, to }: { readonly from: number; readonly to: number },
): Promise<void> {
  const parts = Array.from({ length: to - from }, (_, index) => from + index)
  for (const part of parts) await node.create(await subject.plan(node, part))
  await node.settle(parts.map(serviceOf))
}

async function makeLargeNetwork({ client }: ScaleNode): Promise<void> {
  const addresses = { Config: [{ Subnet: '10.20.0.0/20' }] }
  await client.json('POST', '/networks/create', {
    Name: 'large',
    Driver: 'overlay',
    IPAM: addresses,
  })
}

/** Sends requests with curl and returns their number. The last argument is the site's URL. */
async function askPages(node: ScaleNode, words: readonly string[]): Promise<number> {
  const pages = `${words.at(-1)}/group?[1-${requests}]`
  await node.run(['curl', '--silent', '--fail', '--fail-early', ...words.slice(0, -1), pages])
  return requests
}

async function askNames(
  node: ScaleNode,
  { from, name }: { readonly from: string; readonly name: string },
): Promise<number> {
  const [task] = await node.tasks(from)
  const enter = ['nsenter', '--net', '--target', `${task?.Status.ContainerStatus?.PID}`, '--']
  const program = join(import.meta.dirname, 'dns-load.program.ts')
  const words = ['127.0.0.11', name, '1', `${questionsMs}`]
  const output = await node.run([...enter, process.execPath, program, ...words])
  const { answered, failed } = JSON.parse(output) as { answered: number; failed: number }
  if (answered === 0 || failed > 0)
    throw new Error(`${failed} of ${answered} responses were errors or empty`)
  return answered
}
