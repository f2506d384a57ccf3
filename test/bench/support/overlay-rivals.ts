// Sets up the baselines of overlay.bench.ts between two lab hosts: the kernel's VXLAN,
// wireguard-go, nebula, and a bare loop of the data plane's system calls. The tunnels of
// wireguard-go and nebula end in the hosts themselves, so their traffic avoids the bridge and veth
// that the other traffic crosses.

import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { makeExchangeKeys } from '../../../net/secure/crypto.ts'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

/** A network namespace, and its address. */
export interface End {
  readonly namespace: string
  readonly address: string
}

/** Two endpoints that can reach each other. */
export type Ends = readonly [End, End]
export type Hosts = readonly [Host, Host]

/** One of the two hosts, and its peer. `number` is 1 or 2. */
interface Side {
  readonly host: Host
  readonly other: Host
  readonly number: number
}

/**
 * The largest MTU that both rivals support: 1,500 bytes minus IPv4, UDP, a 16-byte header and a
 * 16-byte tag.
 */
const rivalMtu = 1_440
const floorProgram = join(import.meta.dirname, 'overlay-floor.program.ts')

/** Connects containers through bridges with VXLAN devices, as Swarm does, without encryption. */
export function startVxlan(hosts: Hosts): Promise<Ends> {
  return onBoth(hosts, async ({ host, other, number }) => {
    const device = 'vx0 mtu 1450 type vxlan id 99 dstport 4790 dev eth0'
    ip(host.namespace, `link add ${device} local ${host.address} remote ${other.address}`)
    return addContainer(host, { device: 'vx0', mtu: 1_450, address: `10.0.6.${number}` })
  })
}

/** Starts wireguard-go, which enables the offloads of its device and socket automatically. */
export function startWireguard(hosts: Hosts): Promise<Ends> {
  const keys = new Map(hosts.map((host) => [host, makeExchangeKeys()]))
  return onBoth(hosts, async ({ host, other, number }) => {
    const config = join(host.directory, 'wg0.conf')
    writeFileSync(
      config,
      `[Interface]
PrivateKey = ${keys.get(host)?.privateKey.toBase64()}
ListenPort = 51820
[Peer]
PublicKey = ${keys.get(other)?.publicKey.toBase64()}
AllowedIPs = 10.0.7.0/24
Endpoint = ${other.address}:51820
`,
    )
    const daemon = host.start('wireguard-go', ['wireguard-go', '--foreground', 'wg0'])
    await waitFor(
      { what: 'wireguard-go', timeoutMs: 20_000, describe: () => daemon.log() },
      async () => (await host.run(['wg', 'setconf', 'wg0', config])).code === 0,
    )
    const address = `10.0.7.${number}`
    ip(host.namespace, `addr add ${address}/24 dev wg0`)
    ip(host.namespace, `link set wg0 mtu ${rivalMtu} up`)
    return { namespace: host.namespace, address }
  })
}

/**
 * Starts nebula with AES and the queue sizes that its manual recommends for speed. It supports no
 * offloads.
 */
export async function startNebula(hosts: Hosts): Promise<Ends> {
  const file = (name: string): string => join(hosts[0].directory, `nebula-${name}`)
  const certify = async (name: string, ...words: readonly string[]): Promise<void> => {
    const files = ['-out-crt', file(`${name}.crt`), '-out-key', file(`${name}.key`)]
    const ended = await hosts[0].run(['nebula-cert', ...words, '-name', name, ...files])
    if (ended.code !== 0) throw new Error(`nebula-cert: ${ended.stderr}`)
  }
  await certify('ca', 'ca')
  return onBoth(hosts, async ({ host, other, number }) => {
    const address = `10.0.8.${number}`
    const authority = ['-ca-crt', file('ca.crt'), '-ca-key', file('ca.key')]
    await certify(host.name, 'sign', '-networks', `${address}/24`, ...authority)
    const all = [{ port: 'any', proto: 'any', host: 'any' }]
    const config = {
      pki: { ca: file('ca.crt'), cert: file(`${host.name}.crt`), key: file(`${host.name}.key`) },
      static_host_map: { [`10.0.8.${3 - number}`]: [`${other.address}:4242`] },
      listen: { host: host.address, port: 4242, read_buffer: 10 << 20, write_buffer: 10 << 20 },
      cipher: 'aes',
      tun: { dev: 'nebula0', mtu: rivalMtu, tx_queue: 5_000 },
      firewall: { outbound: all, inbound: all },
    }
    writeFileSync(file(`${host.name}.yml`), JSON.stringify(config))
    host.start('nebula', ['nebula', '-config', file(`${host.name}.yml`)])
    return { namespace: host.namespace, address }
  })
}

/** Starts overlay-floor.program.ts with a container behind a bridge, like the data plane. */
export function startBareLoop(hosts: Hosts, cipher: 'sealed' | 'clear'): Promise<Ends> {
  const subnet = cipher === 'sealed' ? 9 : 10
  return onBoth(hosts, async ({ host, other, number }) => {
    const daemon = host.start(`loop-${cipher}`, [
      ...[process.execPath, '--disable-warning=ExperimentalWarning', floorProgram],
      ...[cipher, host.address, other.address, String(4_800 + subnet), cipher],
    ])
    await waitFor({ what: 'the bare loop', timeoutMs: 30_000, describe: () => daemon.log() }, () =>
      daemon.log().includes('ready'),
    )
    return addContainer(host, { device: cipher, mtu: 1_380, address: `10.0.${subnet}.${number}` })
  })
}

/** Sets up both sides and waits until a ping succeeds. */
async function onBoth(hosts: Hosts, start: (side: Side) => Promise<End>): Promise<Ends> {
  const [first, second] = hosts
  const [from, to] = await Promise.all([
    start({ host: first, other: second, number: 1 }),
    start({ host: second, other: first, number: 2 }),
  ])
  const ping = [`--net=/run/netns/${from.namespace}`, 'busybox', 'ping', '-c1', '-W1', to.address]
  await waitFor(
    { what: `an answer of ${to.address}`, timeoutMs: 30_000 },
    () => spawnSync('nsenter', ping).status === 0,
  )
  return [from, to]
}

/** Creates a bridge that connects the device to a new container namespace. */
function addContainer(
  { namespace }: Host,
  {
    device,
    mtu,
    address,
  }: { readonly device: string; readonly mtu: number } & Pick<End, 'address'>,
): End {
  const container = `${namespace}${device}`
  ip(namespace, `link add b-${device} up type bridge`)
  ip(namespace, `link set ${device} master b-${device} up`)
  ip(undefined, `netns add ${container}`)
  ip(container, `link add eth0 mtu ${mtu} type veth peer name c-${device} netns ${namespace}`)
  ip(namespace, `link set c-${device} mtu ${mtu} master b-${device} up`)
  ip(container, `addr add ${address}/24 dev eth0`)
  ip(container, 'link set eth0 up')
  return { namespace: container, address }
}

function ip(namespace: string | undefined, line: string): void {
  const words = [...(namespace === undefined ? [] : ['-n', namespace]), ...line.split(' ')]
  const ended = spawnSync('ip', words, { encoding: 'utf8' })
  if (ended.status !== 0) throw new Error(`ip ${words.join(' ')}: ${ended.stderr}`)
}
