// Starts a manager with a stack, a registry, a backup target and the web UI, and connects clients of
// each role to it.

import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { join } from 'node:path'
import { type Duplex, pipeline } from 'node:stream'
import { connect as connectTls, createSecureContext } from 'node:tls'
import { createKeyClient } from '../../../../agent/access/key-client.ts'
import { systemClock } from '../../../../agent/base/clock.ts'
import { record, text } from '../../../../core/base/loose-json.ts'
import type { AccessRole } from '../../../../core/object/access/author.ts'
import { closeNamespace, openNamespace } from '../../../../net/linux/namespace.ts'
import { dialInNamespace } from '../../../../net/linux/sockets/namespace-dial.ts'
import { type Agent, startAgent } from '../../agent.ts'
import { importImage, shellImage } from '../../images/images.ts'
import { awaitRunning } from '../../images/transfers.ts'
import type { Host } from '../../lab.ts'
import { waitFor } from '../../wait.ts'
import { type Client, send } from './client.ts'
import { inStack, registry, uiDomain, webService } from './objects.ts'
import { encodeRequest } from './sample.ts'

/**
 * A lab's hosts share the machine's files, and an administrator's wrong request may name any path.
 * This script makes the system and the checkout ($2) read-only, except for the host's directory ($1).
 */
const confineScript = `
mount --bind "$1" "$1"
for path in / /home /var "$1/.." "$2"; do mount -o remount,bind,ro "$(findmnt -fno TARGET -T "$path")"; done
mount -t tmpfs tmpfs /var/lib
mkdir /var/lib/backups`

const grants = [
  'port:dynamic',
  'volume:data',
  'host:app.example.lan',
  'backup:backup',
  'security:seccomp',
]

export async function startSite(host: Host): Promise<Agent> {
  const confined = await host.run([
    'sh',
    '-ec',
    confineScript,
    'confine',
    host.directory,
    import.meta.dirname,
  ])
  if (confined.code !== 0) throw new Error(confined.stderr)
  const program = join(import.meta.dirname, '../../programs/registry.program.ts')
  host.start('registry', [process.execPath, program], {
    REGISTRY_PORT: registry.split(':')[1] ?? '',
  })
  const agent = await startAgent(host)
  await importImage(agent, shellImage('shell'))
  await ensureCluster(agent)
  const post = (path: string, body: unknown) => agent.json({ method: 'POST', path, body })
  const target = 'RESTIC_REPOSITORY=/var/lib/backups\nRESTIC_PASSWORD=password\n'
  await post('/secrets/create', { Name: 'backup', Data: btoa(target) })
  await post('/networks/create', {
    Name: 'app_net',
    Driver: 'overlay',
    Attachable: true,
    Labels: inStack,
  })
  await post('/services/create', webService)
  await post('/skep/stacks/app/allow', { Grants: grants })
  await post('/skep/ui', { Domain: uiDomain })
  await awaitRunning(agent, webService.Name, 1)
  return agent
}

/** Creates a cluster unless the agent manages one. The cluster has no public ACME server. */
export async function ensureCluster(agent: Agent): Promise<void> {
  if ((await agent.request({ path: '/swarm' })).status !== 200) {
    await leaveCluster(agent)
    await agent.json({ method: 'POST', path: '/swarm/init', body: { ListenAddr: '0.0.0.0' } })
  }
  await agent.json({ method: 'POST', path: '/skep/acme', body: { Directory: 'off' } })
}

/** An earlier departure may be in progress, because it ends a key's connection before it responds. */
export async function leaveCluster(agent: Agent): Promise<void> {
  await waitFor({ what: 'departure from the cluster', timeoutMs: 60_000 }, async () => {
    return (await agent.request({ method: 'POST', path: '/swarm/leave?force=1' })).status !== 409
  })
}

let keyCount = 0

export async function createKey(agent: Agent, Role: AccessRole): Promise<string> {
  const scope = Role === 'deploy' ? { Stack: 'app', AllowHostAccess: true } : {}
  const body = { Name: `${Role}-${keyCount++}`, Role, ...scope }
  return text(record(await agent.json({ method: 'POST', path: '/skep/keys/create', body }))['Key'])
}

export function socketClient(path: string): Client {
  return { connect: async () => connect(path), headers: {} }
}

/** Returns a client with a new key. It reaches the cluster port through a relay on loopback. */
export async function keyClient(agent: Agent, role: AccessRole): Promise<Client> {
  const relay = createServer({ noDelay: true }, (client) => {
    dial(agent.host, agent.host.address, 2377).then(
      (server) => pipeline(client, server, client, () => undefined),
      () => client.destroy(),
    )
  })
  await once(relay.listen(0, '127.0.0.1').unref(), 'listening')
  const { port } = relay.address() as AddressInfo
  const open = createKeyClient(
    (await createKey(agent, role)).replace(/[^-]+$/, `127.0.0.1:${port}`),
  )
  // An idle stream keeps the connection open, which saves a handshake for each request.
  const idle = await open()
  idle.on('error', () => undefined)
  return { connect: open, headers: {} }
}

let browserCount = 0

/** Returns a client of the web UI. It has its own address, because logins are limited by address. */
export async function webClient(agent: Agent, role: AccessRole | undefined): Promise<Client> {
  const address = `10.97.0.${++browserCount}`
  await agent.host.run(['ip', 'address', 'add', `${address}/32`, 'dev', 'lo'])
  // The test rotates the cluster's certificate authority, so the client accepts any certificate.
  const tls = {
    servername: uiDomain,
    rejectUnauthorized: false,
    secureContext: createSecureContext(),
  }
  const client: Client = {
    connect: async () => connectTls({ ...tls, socket: await dial(agent.host, address, 443) }),
    headers: { host: uiDomain, origin: `https://${uiDomain}` },
  }
  await waitFor({ what: 'web UI', timeoutMs: 60_000 }, async () => {
    return (await send(client, encodeRequest('GET /', {}))).status === 200
  })
  if (role === undefined) return client
  const body = { key: await createKey(agent, role) }
  const reply = await send(client, encodeRequest('POST /login', { body }))
  if (reply.cookie === undefined) throw new Error(`the login has failed: ${reply.text}`)
  return { ...client, headers: { ...client.headers, cookie: reply.cookie } }
}

async function dial(from: Host, host: string, port: number): Promise<Duplex> {
  const namespace = openNamespace(`/run/netns/${from.namespace}`)
  try {
    return (await dialInNamespace(namespace, { host, port }, systemClock)).setNoDelay()
  } finally {
    closeNamespace(namespace)
  }
}
