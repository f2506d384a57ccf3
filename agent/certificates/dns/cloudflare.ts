// Adds and removes TXT records through version 4 of Cloudflare's API. The zone is found through the
// API instead of DNS, because a site's own resolver may serve a private zone of the same name.

import { domainToASCII, domainToUnicode } from 'node:url'
import { CodedError } from '../../../core/base/error.ts'
import { list, number, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { CloudflareSettings } from '../../../core/spec/dns-settings.ts'
import { namesUpFrom } from './lookup.ts'
import type { ChallengeRecord, DnsProvider, ProviderContext } from './provider.ts'
import { ProviderHttp, type ProviderRequest } from './provider-http.ts'

/** The error codes for a record that already exists, and for a record that no longer exists. */
const harmlessCodes = { POST: [81_057, 81_058], DELETE: [81_044], GET: [] } as const

type Request = Omit<ProviderRequest, 'headers'> & { readonly method: keyof typeof harmlessCodes }

export function cloudflareProvider(
  { baseUrl, login }: CloudflareSettings,
  context: ProviderContext,
): DnsProvider {
  const http = new ProviderHttp({ url: baseUrl, key: 'CLOUDFLARE_BASE_URL' }, context)
  const call = (request: Request): Promise<readonly unknown[]> => callApi(http, login, request)
  const recordsPaths = new Map<string, string>()

  const recordsPathOf = async (name: string, signal: AbortSignal): Promise<string> => {
    const known = recordsPaths.get(name)
    if (known !== undefined) return known
    const parents = namesUpFrom(name).filter((each) => /^[^_].*\./.test(each))
    // Cloudflare names an international zone in Unicode, but its records in Punycode.
    for (const zone of new Set(parents.flatMap((each) => [domainToUnicode(each) || each, each]))) {
      const path = `/zones?name=${encodeURIComponent(zone)}`
      const zones = (await call({ method: 'GET', path, signal })).map(record)
      const named = zones.filter(
        (each) => domainToASCII(text(each['name'])) === domainToASCII(zone),
      )
      // Another account may have a pending zone of the same name.
      const found = named.find((each) => each['status'] === 'active') ?? named[0]
      if (found === undefined) continue
      const recordsPath = `/zones/${encodeURIComponent(text(found['id']))}/dns_records`
      recordsPaths.set(name, recordsPath)
      return recordsPath
    }
    const message = `Cloudflare lists no zone for this name: ${remedyFor(403, login)}`
    throw new CodedError('not-found', message)
  }

  const add = async ({ name, value }: ChallengeRecord, signal: AbortSignal): Promise<void> => {
    const json = { type: 'TXT', name, content: `"${value}"`, ttl: context.settings.ttlS }
    await call({ method: 'POST', path: await recordsPathOf(name, signal), json, signal })
  }

  const remove = async ({ name, value }: ChallengeRecord, signal: AbortSignal): Promise<void> => {
    const path = await recordsPathOf(name, signal)
    const query = `type=TXT&name=${encodeURIComponent(name)}&per_page=100`
    for (const found of await call({ method: 'GET', path: `${path}?${query}`, signal })) {
      const { id, content } = record(found)
      if (text(content).replaceAll('"', '') !== value) continue
      await call({ method: 'DELETE', path: `${path}/${encodeURIComponent(text(id))}`, signal })
    }
  }

  return { add, remove, close: () => http.close() }
}

/** Sends a request, and returns the response's `result` if that is a list. */
async function callApi(
  http: ProviderHttp,
  login: CloudflareSettings['login'],
  request: Request,
): Promise<readonly unknown[]> {
  const isZoneList = request.path.startsWith('/zones?')
  const headers =
    login.type === 'token'
      ? { Authorization: `Bearer ${isZoneList ? login.zoneToken : login.dnsToken}` }
      : { 'X-Auth-Email': login.email, 'X-Auth-Key': login.key }
  const { status, body } = await http.send({ ...request, headers })
  const { success, result, errors } = record(parseJson(body))
  if (success === true) return list(result)
  // The response to DELETE may have only a `result`.
  if (status === 200 && success === undefined && result !== undefined) return list(result)
  const error = record(list(errors)[0])
  const code = number(error['code'])
  if (harmlessCodes[request.method].some((each) => each === code)) return []
  const credentials = login.type === 'token' ? [login.dnsToken, login.zoneToken] : [login.key]
  const words = credentials.reduce(
    (rest, each) => rest.replaceAll(each, '***'),
    text(error['message']),
  )
  const said = words === '' ? '' : ` (error ${code}, ${sanitizeText(words, 200)})`
  // Cloudflare reports a malformed token with status 400 and error 6003.
  const remedy = remedyFor(code === 6003 ? 401 : status, login)
  throw new CodedError(
    'unavailable',
    `Cloudflare responded with status ${status}${said}: ${remedy}`,
  )
}

function remedyFor(status: number, login: CloudflareSettings['login']): string {
  if (status === 429 || status >= 500) return 'the request is retried automatically'
  if (status !== 401 && status !== 403) return 'check the zone and the settings in the secret'
  return login.type === 'token'
    ? 'check that CF_DNS_API_TOKEN is valid, and has the permissions Zone:Read and DNS:Edit for the zone'
    : 'check that CF_API_EMAIL and CF_API_KEY belong to the account that has the zone'
}
