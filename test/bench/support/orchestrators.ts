// Starts Skep, Docker Swarm and Nomad on lab hosts behind one interface, so that a benchmark can
// treat them alike. Every node, including a manager, is able to run workloads.

import { existsSync, writeFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { builtAgent } from './contenders.ts'
import { SwarmClient } from './swarm-client.ts'

export interface Orchestrator {
  readonly name: string
  /** Prepares a node. The first node of a cluster has no `founder`. */
  readonly prepare: (host: Host, role: Role, founder?: Member) => Promise<() => Promise<Member>>
  /** Stores a small object through the node's API. */
  readonly write: (client: SwarmClient, name: string) => Promise<unknown>
  /** Lists the managers that vote. */
  readonly voters: (client: SwarmClient) => Promise<readonly Voter[]>
}

export type Role = 'manager' | 'worker'

export interface Member {
  readonly host: Host
  readonly socket: string
  readonly daemon: {
    readonly pid: number | undefined
    readonly kill: () => Promise<unknown>
    readonly start: () => Promise<unknown>
  }
}

interface Voter {
  readonly hostname: string
  readonly isLeader: boolean
}

interface SwarmNode {
  readonly Description: { readonly Hostname: string }
  readonly ManagerStatus?: { readonly Leader?: boolean; readonly Reachability: string }
}

/** Skep uses its built-in runtime, so that it needs no other daemon, like Nomad. */
export const skep = withSwarmApi('ours', (host) =>
  startAgent(host, { command: [builtAgent()], env: daemonEnvironment }),
)
export const swarm = withSwarmApi('swarm', (host) => startEngine(host))

function withSwarmApi(
  name: string,
  start: (host: Host) => Promise<Member['daemon'] & { readonly socket: string }>,
): Orchestrator {
  return {
    name,
    prepare: async (host, role, founder) => async () => {
      const daemon = await start(host)
      const member = { host, daemon, socket: daemon.socket }
      if (founder === undefined) await using(member, (client) => client.init(host.address))
      else await joinSwarm(member, role, founder)
      return member
    },
    write: (client, Name) => client.json('POST', '/configs/create', { Name, Data: 'YQ==' }),
    voters: async (client) =>
      ((await client.json('GET', '/nodes')) as SwarmNode[])
        .filter(({ ManagerStatus }) => ManagerStatus?.Reachability === 'reachable')
        .map(({ Description, ManagerStatus }) => ({
          hostname: Description.Hostname,
          isLeader: ManagerStatus?.Leader === true,
        })),
  }
}

async function joinSwarm(member: Member, role: Role, founder: Member): Promise<void> {
  const { JoinTokens } = (await using(founder, (client) => client.json('GET', '/swarm'))) as {
    readonly JoinTokens: { readonly Manager: string; readonly Worker: string }
  }
  await using(member, (client) =>
    client.json('POST', '/swarm/join', {
      ListenAddr: `${member.host.address}:2377`,
      AdvertiseAddr: member.host.address,
      RemoteAddrs: [`${founder.host.address}:2377`],
      JoinToken: role === 'manager' ? JoinTokens.Manager : JoinTokens.Worker,
    }),
  )
}

/** Runs `act` with a new client, and then closes the client with all its pending requests. */
export async function using<T>(
  { socket }: Member,
  act: (client: SwarmClient) => Promise<T>,
): Promise<T> {
  const client = new SwarmClient({ socket, connections: Infinity })
  try {
    return await act(client)
  } finally {
    client.close()
  }
}

/** Returns Nomad, or undefined if PATH has no `nomad` program. */
export function findNomad(): Orchestrator | undefined {
  const directories = (process.env['PATH'] ?? '').split(delimiter)
  const program = directories.map((each) => join(each, 'nomad')).find((path) => existsSync(path))
  if (program === undefined) return undefined
  return {
    name: 'nomad',
    prepare: (host, role, founder) => prepareNomad(program, { host, role, founder }),
    write: (client, name) => client.json('PUT', `/v1/var/${name}`, { Items: { data: 'a' } }),
    voters: async (client) => {
      const { Servers } = (await client.json('GET', '/v1/operator/raft/configuration')) as {
        readonly Servers: readonly { Node: string; Leader: boolean; Voter: boolean }[]
      }
      return Servers.filter(({ Voter }) => Voter).map(({ Node, Leader }) => ({
        hostname: Node.replace('.global', ''),
        isLeader: Leader,
      }))
    },
  }
}

interface NomadNode {
  readonly host: Host
  readonly role: Role
  readonly founder: Member | undefined
}

/** Nomad serves its API only over TCP, so this program relays a Unix socket to it. */
const relay = `
  const net = require('node:net')
  net.createServer((client) => {
    require('node:stream').pipeline(client, net.connect(4646, '127.0.0.1'), client, () => {})
  }).listen(process.argv[1])`

/**
 * All hosts share this machine's cgroups, in which Nomad would leave its own groups behind. Nomad
 * runs no workloads here, so it gets an ordinary directory with the one file that it requires.
 */
const hideCgroups = `
  mount -t tmpfs tmpfs /sys/fs/cgroup
  mkdir /sys/fs/cgroup/cpuset
  echo 0 >/sys/fs/cgroup/cpuset/cpuset.mems`

async function prepareNomad(program: string, node: NomadNode): Promise<() => Promise<Member>> {
  const { host } = node
  const [socket, config] = [join(host.directory, 'nomad.sock'), join(host.directory, 'nomad.hcl')]
  writeFileSync(config, nomadConfig(node))
  const hidden = await host.run(['sh', '-ec', hideCgroups])
  if (hidden.code !== 0) throw new Error(hidden.stderr)
  host.start('relay', [process.execPath, '--eval', relay, socket])
  await waitFor({ what: `relay on ${host.name}`, timeoutMs: 30_000 }, () => existsSync(socket))
  return async () => {
    const command = [program, 'agent', '-config', config]
    let running = host.start('nomad', command)
    const daemon = {
      get pid() {
        return running.pid
      },
      kill: () => running.kill(),
      start: async () => {
        running = host.start('nomad', command)
      },
    }
    return { host, socket, daemon }
  }
}

/** Nomad keeps its default timing, and does not look for updates, clouds, Consul or Docker. */
function nomadConfig({ host, role, founder }: NomadNode): string {
  const { address, directory } = host
  const first = founder?.host.address ?? address
  const membership =
    founder === undefined
      ? 'bootstrap_expect = 1'
      : `server_join {\n retry_join = ["${first}"]\n retry_interval = "1s"\n }`
  return `
    data_dir = "${directory}/nomad"
    bind_addr = "${address}"
    disable_update_check = true
    addresses { http = "127.0.0.1" }
    advertise { http = "${address}" }
    consul {
      auto_advertise = false
      server_auto_join = false
      client_auto_join = false
    }
    server {
      enabled = ${role === 'manager'}
      ${membership}
    }
    client {
      enabled = true
      servers = ["${first}"]
      network_interface = "eth0"
      cpu_total_compute = 2000
      options = {
        "driver.allowlist" = "raw_exec"
        "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
      }
    }
  `
}
