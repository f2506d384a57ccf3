// Runs Pebble, Let's Encrypt's ACME server for tests, and its DNS server (pebble-challtestsrv),
// both from Debian. On the switch of a lab, this DNS server serves all hosts, and Pebble validates
// challenges on port 80.
//
//   const pebble = await startPebble(lab)
//   const agent = await startAgent(lab.host(0), { env: pebble.env })
//   await agent.mustCli('swarm', 'update', '--acme', pebble.directoryUrl)
//   await pebble.setAddresses('shop.example', [lab.host(0).address])
//   curl --cacert pebble.rootPath https://shop.example

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { makeRoot } from '../../../net/secure/x509.ts'
import type { ProcessResult } from '../../../scripts/process.ts'
import { type Daemon, tail } from '../daemon.ts'
import type { Lab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { makeSite } from './site-certificate.ts'

/** The parts of a lab that Pebble needs in order to run. */
export type PebblePlace = Pick<Lab, 'directory' | 'startOnSwitch' | 'runOnSwitch'>

export interface PebbleOptions {
  /** The address on which all servers listen. The default is the switch's address. */
  readonly address?: string
  readonly dnsPort?: number
  /** The HOST:PORT of a DNS server that Pebble queries instead of its own DNS server. */
  readonly dnsServer?: string
  /** The port on which Pebble validates challenges. */
  readonly httpPort?: number
  /** The percentage of valid nonces that Pebble rejects. The default is 5, as in Pebble. */
  readonly refusedNonces?: number
  /**
   * Maps external account IDs to base64url keys. If this is set, only these accounts can register.
   */
  readonly bindings?: Readonly<Record<string, string>>
}

export interface Pebble {
  readonly directoryUrl: string
  /**
   * The root certificate of Pebble's HTTPS endpoint, and the environment that makes an agent trust
   * it.
   */
  readonly trustPath: string
  readonly env: Readonly<Record<string, string>>
  /** The path of the root of the certificates that Pebble issues. */
  readonly rootPath: string
  /** Replaces the A and AAAA records of a name. */
  readonly setAddresses: (name: string, addresses: readonly string[]) => Promise<void>
  /** Returns the number of orders that Pebble has accepted. */
  readonly countOrders: () => number
  readonly log: () => string
  readonly stop: () => Promise<void>
}

export const switchAddress = '10.99.0.1'
const ports = { acme: 14_000, management: 15_000, records: 8_055, tls: 5_001 }

export async function startPebble(
  place: PebblePlace,
  options: PebbleOptions = {},
): Promise<Pebble> {
  const { address = switchAddress, dnsPort = 53, refusedNonces = 5 } = options
  const directory = join(place.directory, 'pebble')
  const { configPath, trustPath } = writeSettings(directory, { ...options, address })
  const dns = place.startOnSwitch('challtestsrv', [
    ...['pebble-challtestsrv', '-dns01', `${address}:${dnsPort}`],
    ...['-management', `${address}:${ports.records}`],
    ...['-http01=', '-https01=', '-tlsalpn01=', '-defaultIPv4=', '-defaultIPv6='],
  ])
  const pebble = place.startOnSwitch('pebble', [
    ...['env', 'PEBBLE_VA_NOSLEEP=1', 'PEBBLE_AUTHZREUSE=0'],
    `PEBBLE_WFE_NONCEREJECT=${refusedNonces}`,
    ...['pebble', '-strict', '-config', configPath, '-dnsserver'],
    options.dnsServer ?? `${address}:${dnsPort}`,
  ])
  const stop = async (): Promise<void> => void (await Promise.all([pebble.kill(), dns.kill()]))
  const curl = async (...words: readonly string[]): Promise<string> =>
    outputOf(
      await place.runOnSwitch(['curl', '-fsS', '--noproxy', '*', '--cacert', trustPath, ...words]),
    )
  const change = (what: string, body: object): Promise<string> =>
    curl('--data', JSON.stringify(body), `http://${address}:${ports.records}/${what}`)
  const directoryUrl = `https://${address}:${ports.acme}/dir`
  const rootPath = join(directory, 'issuing-root.pem')
  const describe = (): string => [pebble, dns].map((each: Daemon) => tail(each.log())).join('\n')
  await waitFor({ what: 'response from Pebble', timeoutMs: 60_000, describe }, async () => {
    await curl('--output', rootPath, `https://${address}:${ports.management}/roots/0`)
    await change('clear-a', { host: 'nobody.example' })
    return await curl(directoryUrl)
  }).catch(async (error: unknown) => {
    await stop()
    throw error
  })
  return {
    directoryUrl,
    trustPath,
    rootPath,
    stop,
    env: { NODE_EXTRA_CA_CERTS: trustPath },
    setAddresses: async (host, all) => {
      for (const type of ['a', 'aaaa']) {
        const addresses = all.filter((each) => each.includes(':') === (type === 'aaaa'))
        await change(`clear-${type}`, { host })
        if (addresses.length > 0) await change(`add-${type}`, { host, addresses })
      }
    },
    countOrders: () => pebble.log().match(/Added order /g)?.length ?? 0,
    log: () => pebble.log(),
  }
}

function writeSettings(
  directory: string,
  { address, httpPort = 80, bindings }: PebbleOptions & { readonly address: string },
): { readonly configPath: string; readonly trustPath: string } {
  mkdirSync(directory, { recursive: true })
  const write = (name: string, text: string): string => {
    writeFileSync(join(directory, name), text)
    return join(directory, name)
  }
  const root = makeRoot('HTTPS of Pebble')
  const site = makeSite({ root, names: [address], nowMs: Date.now() })
  const pebble = {
    listenAddress: `${address}:${ports.acme}`,
    managementListenAddress: `${address}:${ports.management}`,
    certificate: write('chain.pem', site.chain),
    privateKey: write('key.pem', site.key),
    httpPort,
    tlsPort: ports.tls,
    certificateValidityPeriod: 90 * 86_400,
    externalAccountBindingRequired: bindings !== undefined,
    externalAccountMACKeys: bindings ?? {},
  }
  const configPath = write('config.json', JSON.stringify({ pebble }))
  return { configPath, trustPath: write('https-root.pem', root.certificate) }
}

function outputOf({ code, stdout, stderr }: ProcessResult): string {
  if (code !== 0) throw new Error(stderr.trim())
  return stdout
}
