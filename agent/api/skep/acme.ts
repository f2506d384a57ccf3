// Serves GET and POST /skep/acme. These routes read and select the ACME server that issues
// certificates for public host names. This file also warns the user when the cluster accepts that
// server's terms of service. Clients can set the key for ACME external account binding (EAB), but
// the API never returns that key.

import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { Command, CommandAnswer } from '../../../core/command/command.ts'
import { sourceOf } from '../../../core/control/certificate-source.ts'
import { authorityName } from '../../../core/control/certificate-trouble.ts'
import { type AcmeSettings, acmeOf } from '../../../core/object/cluster.ts'
import { hostsOf } from '../../../core/store/hosts.ts'
import type { View } from '../../../core/store/view.ts'
import type { ControlApi } from '../backend.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readJson, sendJson, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

/** Handles GET /skep/acme. */
export async function inspectAcme(call: ClusterRequestContext): Promise<void> {
  const cluster = (await readView(call)).cluster()
  const { directoryUrl = 'off', binding } = acmeOf(cluster)
  const Account = cluster?.acmeAccount?.url ?? ''
  sendJson(call, 200, { Directory: directoryUrl, EABKeyID: binding?.keyId ?? '', Account })
}

/**
 * Handles POST /skep/acme. Throws `bad-request`, `invalid-argument`, or `failed-precondition` if a
 * manager's version is too old.
 */
export async function updateAcme(call: ClusterRequestContext): Promise<void> {
  const settings = parseAcme(await readJson(call))
  const answer = await submitWithTerms(call.api.backend, { type: 'acme.set', settings })
  sendWarnings(call, answer.warnings)
}

function parseAcme(body: unknown): AcmeSettings {
  const { Directory: directory, EABKeyID: keyId = '', EABKey: key = '' } = record(body)
  if (typeof directory !== 'string' || typeof keyId !== 'string' || typeof key !== 'string') {
    const text = 'the body must be {"Directory": URL or "off"}, optionally with EABKeyID and EABKey'
    throw new CodedError('bad-request', text)
  }
  return {
    ...(directory === 'off' ? {} : { directoryUrl: directory }),
    ...(keyId === '' && key === '' ? {} : { binding: { keyId, key } }),
  }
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
