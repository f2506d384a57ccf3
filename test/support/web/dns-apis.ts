// Stands in for the HTTP APIs of DNS providers, and stores their records in Knot. /client/v4 follows
// the documentation of Cloudflare's API, and /hook implements the protocol of lego's httpreq.

import { createHash } from 'node:crypto'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import type { Knot } from './knot.ts'

export interface DnsApis {
  readonly url: string
  /** The records that Cloudflare's API lists, by ID. */
  readonly records: Map<string, { readonly name: string; readonly content: string }>
  /** The JSON bodies that /hook has received. */
  readonly bodies: readonly Readonly<Record<string, string>>[]
  readonly close: () => void
}

type Reply = readonly [status: number, body: object]

export const cloudflareToken = 'cloudflare-token-0123456789'
export const hookPassword = 'hook-password-0123456789'
/** Cloudflare's name servers get a new record a little later than its API responds. */
const publishMs = 300

export async function startDnsApis(knot: Knot, zone: string): Promise<DnsApis> {
  const records: DnsApis['records'] = new Map()
  const bodies: Record<string, string>[] = []
  let count = 0
  const succeed = (result: unknown): Reply => [
    200,
    { success: true, errors: [], messages: [], result },
  ]
  const fail = (status: number, code: number, message: string): Reply => [
    status,
    { success: false, errors: [{ code, message }], messages: [], result: null },
  ]

  const cloudflare = async (request: IncomingMessage, url: URL): Promise<Reply> => {
    if (request.headers.authorization !== `Bearer ${cloudflareToken}`)
      return fail(403, 9109, `Invalid access token ${request.headers.authorization?.slice(7)}`)
    const route = `${request.method} ${url.pathname.replace('/client/v4', '')}`
    const name = url.searchParams.get('name')
    if (route === 'GET /zones')
      return succeed(name === zone ? [{ id: 'z1', name, status: 'active' }] : [])
    if (route === 'GET /zones/z1/dns_records') {
      const all = [...records].map(([id, record]) => ({ id, type: 'TXT', ...record }))
      return succeed(all.filter((record) => record.name === name))
    }
    if (route === 'POST /zones/z1/dns_records') {
      const { type, name, content, ttl } = JSON.parse(await text(request))
      if (type !== 'TXT' || (ttl !== 1 && !(ttl >= 60)))
        return fail(400, 1004, 'DNS Validation Error')
      if ([...records.values()].some((each) => each.name === name && each.content === content))
        return fail(400, 81_058, 'An identical record already exists.')
      const id = `r${++count}`
      records.set(id, { name, content })
      setTimeout(() => knot.change('set', name, JSON.parse(content)), publishMs)
      return succeed({ id, type, name, content, ttl })
    }
    const id = /^DELETE \/zones\/z1\/dns_records\/(\w+)$/.exec(route)?.[1] ?? ''
    const record = records.get(id)
    if (record === undefined) return fail(404, 81_044, 'Record does not exist.')
    records.delete(id)
    await knot.change('unset', record.name, JSON.parse(record.content))
    return [200, { result: { id } }]
  }

  const hook = async (request: IncomingMessage, url: URL): Promise<Reply> => {
    const { authorization } = request.headers
    if (authorization !== `Basic ${btoa(`skep:${hookPassword}`)}`) return [401, { authorization }]
    const verb = ({ '/hook/present': 'set', '/hook/cleanup': 'unset' } as const)[url.pathname]
    if (verb === undefined || request.method !== 'POST') return [404, {}]
    const body = JSON.parse(await text(request))
    bodies.push(body)
    const name = body.fqdn?.slice(0, -1) ?? `_acme-challenge.${body.domain}`
    const value = body.value ?? createHash('sha256').update(body.keyAuth).digest('base64url')
    await knot.change(verb, name, value)
    return [200, {}]
  }

  const server = createServer(async (request, response) => {
    const url = new URL(request.url ?? '', 'http://localhost')
    const [status, body] = await (url.pathname.startsWith('/hook') ? hook : cloudflare)(
      request,
      url,
    )
    response.writeHead(status, { 'Content-Type': 'application/json' }).end(JSON.stringify(body))
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  return { url, records, bodies, close: () => server.close().closeAllConnections() }
}
