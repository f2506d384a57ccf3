// Adds and removes TXT records with dynamic updates (RFC 2136), which are signed with TSIG.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { formatHumanDuration } from '../../../core/base/time.ts'
import type { Rfc2136Settings, TsigKey } from '../../../core/spec/dns-settings.ts'
import { classInternet, parseHeader, recordTypes } from '../../../net/dns/message.ts'
import { buildRequest, encodeTxt, formatServer } from './lookup.ts'
import type { ChallengeRecord, DnsProvider, ProviderContext } from './provider.ts'
import { checkResponse, signRequest, type TsigVerdict } from './tsig.ts'

const opcodeUpdate = 5
/** In an update, this class deletes the one record that has the given data (RFC 2136, 2.5.4). */
const classNone = 254

interface Outcome {
  readonly rcode: number
  /** The result of checking the signature. It is absent if the update was not signed. */
  readonly verdict?: TsigVerdict
}

export function rfc2136Provider(
  { prefix, server, keys }: Rfc2136Settings,
  { settings, lookup, clock }: ProviderContext,
): DnsProvider {
  const subject = `the name server ${formatServer(server)}`

  const send = async (
    update: Uint8Array,
    key: TsigKey | undefined,
    signal: AbortSignal,
  ): Promise<Outcome> => {
    const signed = key && signRequest(update, key, clock.nowMs())
    try {
      const response = await lookup.exchange(signed?.bytes ?? update, [server], signal)
      const { rcode } = parseHeader(response)
      return signed ? { rcode, verdict: checkResponse(response, signed, clock.nowMs()) } : { rcode }
    } catch (error) {
      signal.throwIfAborted()
      const text = `${subject} did not respond (${reasonOf(error)}): check ${prefix}_NAMESERVER, and that the managers can reach it by UDP`
      throw new CodedError('unavailable', text)
    }
  }

  const change = async (
    { name, value }: ChallengeRecord,
    how: { readonly class: number; readonly ttlS: number },
    signal: AbortSignal,
  ): Promise<void> => {
    // If no server knows the zone, the response to the update explains what is wrong.
    const zone = (await lookup.findZone(name, signal, 'primary')) ?? name.replace(/^[^.]*\./, '')
    const update = buildRequest({
      opcode: opcodeUpdate,
      questions: [{ name: zone, type: recordTypes.soa, class: classInternet }],
      authorities: [{ name, type: recordTypes.txt, data: encodeTxt(value), ...how }],
    })
    let outcome = await send(update, keys[0], signal)
    for (const key of keys.slice(1)) {
      if (outcome.verdict?.type === 'bad-key') outcome = await send(update, key, signal)
    }
    const problem = problemOf(outcome, zone, prefix)
    if (problem !== undefined) throw new CodedError('unavailable', `${subject} ${problem}`)
  }

  return {
    add: (record, signal) => change(record, { class: classInternet, ttlS: settings.ttlS }, signal),
    remove: (record, signal) => change(record, { class: classNone, ttlS: 0 }, signal),
  }
}

/** Completes a sentence that starts with "the name server ". Returns undefined after a success. */
function problemOf({ rcode, verdict }: Outcome, zone: string, prefix: string): string | undefined {
  if (verdict?.type === 'bad-key')
    return `does not accept the TSIG key (BADKEY): check ${prefix}_TSIG_KEY and ${prefix}_TSIG_ALGORITHM, and allow the key to update the zone`
  if (verdict?.type === 'bad-signature')
    return `rejected the TSIG signature (BADSIG): check ${prefix}_TSIG_SECRET and ${prefix}_TSIG_ALGORITHM`
  if (verdict?.type === 'bad-time') {
    const span = formatHumanDuration(Math.abs(verdict.aheadMs))
    return `has a clock that is ${span} ${verdict.aheadMs > 0 ? 'ahead of' : 'behind'} the manager's clock (BADTIME): correct the system time`
  }
  const permit =
    verdict === undefined
      ? `set ${prefix}_TSIG_KEY and ${prefix}_TSIG_SECRET`
      : 'allow the key to update TXT records'
  switch (rcode) {
    case 0:
      return verdict?.type === 'unverified'
        ? `sent a response without a valid TSIG signature: check that ${prefix}_NAMESERVER is the primary server, and that no firewall intercepts DNS`
        : undefined
    case 2:
      return `failed to update zone ${zone} (SERVFAIL): check the name server's log`
    case 5:
      return `refused to update zone ${zone} (REFUSED): ${permit}`
    case 9:
      return `is not authoritative for zone ${zone} or does not permit the update (NOTAUTH): set ${prefix}_NAMESERVER to the zone's primary server, and ${permit}`
    default: {
      const code = { 1: 'FORMERR', 4: 'NOTIMP', 10: 'NOTZONE' }[rcode] ?? `response code ${rcode}`
      return `rejected the update of zone ${zone} (${code}): set ${prefix}_NAMESERVER to a primary server that accepts dynamic updates`
    }
  }
}
