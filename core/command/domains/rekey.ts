// Implements `host rekey`. Every certificate gets a key of its own, so the command requests a new certificate.

import { CodedError } from '../../base/error.ts'
import { sanitizeText } from '../../base/text.ts'
import { formatDay } from '../../base/time.ts'
import { withNewWork } from '../../control/domains/certificates.ts'
import type { Certificate } from '../../object/domains/certificate.ts'
import { certificateOwnerOf } from '../../store/certificates.ts'
import type { Draft } from '../../store/draft.ts'
import { hostsOf } from '../../store/hosts.ts'
import type { Command, CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { retryCertificate, wallMsOf } from './certificate.ts'

export function rekeyCertificate(
  draft: Draft,
  command: Extract<Command, { type: 'certificate.rekey' }>,
  context: CommandContext,
): CommandAnswer {
  const certificate = certificateOwnerOf(draft, command.name)
  if (certificate === undefined) {
    const text = `${sanitizeText(command.name, 300)} has no private key, because no service uses it with HTTPS: see "agent host ls"`
    throw new CodedError('failed-precondition', text)
  }
  const { id, name, source, issued, signed } = certificate
  const https = hostsOf(draft).get(name)?.https
  if (https?.type === 'secret') {
    const text = `the private key of ${name} comes from the secret ${https.name}: have the certificate revoked, and replace that secret`
    throw new CodedError('failed-precondition', text)
  }
  const wallMs = wallMsOf(draft, context)
  // With the same dates, the new certificate does not depend on the leader's clock.
  const signing =
    signed && (certificate.signing ?? { startMs: signed.startMs, endMs: signed.endMs })
  draft.put<Certificate>({
    ...(signing ? { ...withNewWork({ wallMs }, certificate), signing } : certificate),
    // An unused certificate would be served again if the name returned to the ACME server.
    ...(issued && {
      issued: { ...issued, isRekeyed: true, renewAtMs: Math.min(issued.renewAtMs, wallMs) },
    }),
  })
  if (source === 'authority') retryCertificate(draft, { type: 'certificate.retry', name }, context)
  const validUntil = (endMs: number): string =>
    `The former certificate of ${name} stays valid until ${formatDay(endMs)}`
  const warnings = [
    ...(issued && issued.endMs > wallMs
      ? [`${validUntil(issued.endMs)}, unless you have its certificate authority revoke it.`]
      : []),
    ...(signed
      ? [
          `${validUntil(signed.endMs)} for devices that trust the internal CA. To end that, run "agent host ca --rotate --compromised", and install the new root certificate on them.`,
        ]
      : []),
  ]
  return { id, warnings }
}
