// Enables, moves and disables the permanent address of the web UI, and records logins.

import { present } from '../../base/assert.ts'
import { CodedError } from '../../base/error.ts'
import { type AuditId, makeId } from '../../base/id.ts'
import { sanitizeText } from '../../base/text.ts'
import type { Cluster } from '../../object/cluster.ts'
import { hostRoutesOf, parseHostName } from '../../object/domains/host-labels.ts'
import { labelsOfWebUi } from '../../object/domains/web-ui.ts'
import { matchesNode, parseConstraints } from '../../spec/constraint.ts'
import type { Draft } from '../../store/draft.ts'
import { routesReservedBy } from '../../store/hosts.ts'
import { requireManagers } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import { addRecord, describeAuthor, startAudit } from '../access/audit.ts'
import type { Command, CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { checkDnsSecret } from './dns-secret.ts'
import { checkCertificateSecret } from './hosts.ts'

/** Throws `invalid-argument`, `already-exists` or `failed-precondition`. */
export function enableWebUi(
  draft: Draft,
  command: Extract<Command, { type: 'web-ui.enable' }>,
): CommandAnswer {
  const before = present(draft.cluster(), 'the cluster').webUi
  const domain = readDomain(command.domain)
  const https = command.https ?? (before?.domain === domain ? before.https : 'auto')
  requireManagers(draft, 'web-ui', 'can serve the web UI')
  checkHttps(draft, { domain, https })
  const [taken] = routesReservedBy(draft, { domain })
  if (taken !== undefined) {
    const { route, service } = taken
    const text =
      route.name === domain
        ? `host ${domain} is already used by service ${service.spec.name}: choose a name that only the web UI uses`
        : `service ${service.spec.name} serves ${route.name}, whose certificate would let workers pose as the web UI: choose a name that the wildcard does not cover, such as ui.${domain}`
    throw new CodedError('already-exists', text)
  }
  const { warnings } = startAudit(draft)
  const isSame = before?.domain === domain
  // Workers may have the key of a certificate that a service has left behind.
  if (!isSame && draft.get('certificate', domain) !== undefined) draft.remove('certificate', domain)
  const cluster = present(draft.cluster(), 'the cluster')
  if (!isSame || before.https !== https) {
    const sinceMs = isSame ? before.sinceMs : draft.nowMs
    draft.put<Cluster>({ ...cluster, webUi: { domain, https, sinceMs } })
  }
  return { id: cluster.id, warnings: [...warnings, ...floatingWarnings(draft, domain)] }
}

export function disableWebUi(draft: Draft): CommandAnswer {
  const { webUi, ...cluster } = present(draft.cluster(), 'the cluster')
  if (webUi !== undefined) draft.put<Cluster>(cluster)
  return { id: cluster.id, warnings: [] }
}

/** Logins have their own limit of records, so that they cannot push out the changes of their key. */
export function recordLogin(
  draft: Draft,
  { id, address }: Extract<Command, { type: 'web-ui.login' }>,
  { random }: CommandContext,
): CommandAnswer {
  addRecord(draft, {
    ...describeAuthor(draft, { type: 'key', id, address }),
    authorId: `login:${id}`,
    id: makeId<AuditId>(random),
    command: 'web-ui.login',
    action: 'created',
    subject: 'web UI session',
    name: '',
    fields: [],
  })
  return { id, warnings: [] }
}

function readDomain(text: string): string {
  const domain = parseHostName(text)
  if (domain !== undefined && !domain.includes('*')) return domain
  const problem = `invalid domain "${sanitizeText(text, 300)}": give one host name without a scheme, port, path or wildcard, such as ui.example.com`
  throw new CodedError('invalid-argument', problem)
}

function checkHttps(draft: Draft, webUi: Parameters<typeof labelsOfWebUi>[0]): void {
  const https = hostRoutesOf(labelsOfWebUi(webUi))[0]?.https
  if (https === undefined || https.type === 'off' || webUi.https === '') {
    const text = `invalid HTTPS setting "${sanitizeText(webUi.https, 300)}": use auto, acme, local, secret:NAME or dns:NAME, because access keys must not be sent unencrypted`
    throw new CodedError('invalid-argument', text)
  }
  if (https.type === 'dns') checkDnsSecret(draft, https.name, '--https')
  if (https.type === 'secret') checkCertificateSecret(draft, https.name, '--https')
}

function floatingWarnings(view: View, domain: string): readonly string[] {
  const workers = view.all('node').filter(({ spec }) => spec.role === 'worker')
  return (view.cluster()?.floatingAddresses ?? [])
    .filter(({ constraints }) =>
      workers.some((each) => matchesNode(parseConstraints(constraints), each)),
    )
    .map(
      ({ address }) =>
        `Do not point ${domain} at the floating address ${address}, because a worker can hold it. Use an address with --constraint node.role==manager.`,
    )
}
