// Serves GET and POST /skep/acme. These routes read and select the ACME server that issues
// certificates for host names. This file also warns the user when the cluster accepts that
// server's terms of service. Clients can set the key for ACME external account binding (EAB), but
// the API never returns that key.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, record } from '../../../core/base/loose-json.ts'
import type { Command, CommandAnswer } from '../../../core/command/command.ts'
import { sourceOf } from '../../../core/control/domains/certificate-source.ts'
import { authorityName } from '../../../core/control/domains/certificate-trouble.ts'
import { type AcmeChange, acmeOf } from '../../../core/object/cluster.ts'
import { hostsOf } from '../../../core/store/hosts.ts'
import type { View } from '../../../core/store/view.ts'
import type { ControlApi } from '../backend.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readSettings, sendJson, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

/** Handles GET /skep/acme. */
export async function inspectAcme(call: ClusterRequestContext): Promise<void> {
  const cluster = (await readView(call)).cluster()
  const acme = acmeOf(cluster)
  sendJson(call, 200, {
    Directory: acme.directoryUrl ?? 'off',
    EABKeyID: acme.binding?.keyId ?? '',
    Account: cluster?.acmeAccount?.url ?? '',
    Email: acme.email ?? '',
    PrivateNames: acme.isForPrivateNames === true,
    CACert: acme.trustedRoots ?? '',
    DNSSecret: acme.dnsSecret ?? '',
  })
}

/**
 * Handles POST /skep/acme. An absent field keeps its setting. Throws `bad-request`,
 * `invalid-argument`, or `failed-precondition` if a manager's version is too old.
 */
export async function updateAcme(call: ClusterRequestContext): Promise<void> {
  const body = record(await readSettings(call))
  const server = parseServer(body)
  const options = await parseOptions(body, call.api.backend)
  const hasOptions = Object.keys(options).length > 0
  if (server === undefined && !hasOptions) throw badBody()
  // An older leader knows only `acme.set`.
  const command: Command =
    server === undefined || hasOptions
      ? { type: 'acme.update', change: { ...defined({ server }), ...options } }
      : { type: 'acme.set', settings: server }
  sendWarnings(call, (await submitWithTerms(call.api.backend, command)).warnings)
}

function parseServer(body: JsonRecord): AcmeChange['server'] {
  const { Directory: directory, EABKeyID: keyId = '', EABKey: key = '' } = body
  if (directory === undefined && keyId === '' && key === '') return undefined
  if (typeof directory !== 'string' || typeof keyId !== 'string' || typeof key !== 'string')
    throw badBody()
  return {
    ...(directory === 'off' ? {} : { directoryUrl: directory }),
    ...(keyId === '' && key === '' ? {} : { binding: { keyId, key } }),
  }
}

async function parseOptions(
  body: JsonRecord,
  backend: Pick<ControlApi, 'readRoots'>,
): Promise<AcmeChange> {
  const { Email: email, PrivateNames: isForPrivateNames, CACert: roots } = body
  const { DNSSecret: dnsSecret } = body
  if (dnsSecret !== undefined && typeof dnsSecret !== 'string') throw badBody()
  if (email !== undefined && typeof email !== 'string') throw badBody()
  if (isForPrivateNames !== undefined && typeof isForPrivateNames !== 'boolean') throw badBody()
  if (roots !== undefined && typeof roots !== 'string') throw badBody()
  const trustedRoots = roots && (await backend.readRoots(roots, '--acme-ca'))
  return defined({ dnsSecret, email, isForPrivateNames, trustedRoots })
}

function badBody(): CodedError {
  const text =
    'the body must be {"Directory": URL or "off"}, optionally with EABKeyID and EABKey, or must set Email (a string), PrivateNames (a boolean), CACert (a string) or DNSSecret (a string)'
  return new CodedError('bad-request', text)
}

/**
 * Submits a command, and adds a warning if the command makes the cluster use an ACME server for the
 * first time.
 */
export async function submitWithTerms(
  backend: Pick<ControlApi, 'read' | 'stale' | 'submit'>,
  command: Command,
): Promise<CommandAnswer> {
  const before = authorityInUse(await backend.read())
  const answer = await backend.submit(command)
  // The change is already committed, so a failed read must not turn the response into an error.
  const view = await backend.read().catch(() => backend.stale().view)
  const after = authorityInUse(view)
  if (after === undefined || after === before) return answer
  const authority = authorityName(view)
  const place = authority === 'letsencrypt.org' ? ' (https://letsencrypt.org/repository/)' : ''
  const warning = `Certificates will be requested from ${authority}, and the first request accepts its terms of service${place}. To use another ACME server or none, run "agent swarm update --acme URL|off".`
  return { ...answer, warnings: [...answer.warnings, warning] }
}

/**
 * Returns the directory URL of the ACME server if the cluster has an account on that server or is
 * about to create one.
 */
function authorityInUse(view: View): string | undefined {
  const cluster = view.cluster()
  const isInUse =
    cluster?.acmeAccount !== undefined ||
    [...hostsOf(view).values()].some((host) => sourceOf(view, host).type === 'authority')
  return isInUse ? acmeOf(cluster).directoryUrl : undefined
}
