// Handles `--default-addr-pool` and `--default-addr-pool-mask-length`.

import { parseCidr } from '../../../core/base/address.ts'
import { isUnroutable } from '../../../core/object/node-routes.ts'
import type { CommandContext } from '../command.ts'
import type { FlagValues } from '../flags/flags.ts'
import { readUint } from '../flags/number.ts'
import { parseAddressRanges } from '../flags/swarm.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { type WarningsJson, writeWarnings } from '../messages.ts'

interface AddressPoolRequest {
  readonly DefaultAddrPool?: readonly string[]
  readonly SubnetSize?: number
}

const [poolFlag, sizeFlag] = ['default-addr-pool', 'default-addr-pool-mask-length']

/** Returns the request, or undefined if neither flag is set. Throws for an invalid range. */
export function addressPoolRequest(flags: FlagValues): AddressPoolRequest | undefined {
  if (!flags.isSet(poolFlag) && !flags.isSet(sizeFlag)) return undefined
  const ranges = flags
    .all(poolFlag)
    .flatMap((text) => (text === '' ? [] : parseAddressRanges(text)))
  return {
    ...(flags.isSet(poolFlag) ? { DefaultAddrPool: ranges } : {}),
    ...(flags.isSet(sizeFlag) ? { SubnetSize: readUint(flags.text(sizeFlag)) } : {}),
  }
}

export async function sendAddressPool(
  { api, io }: CommandContext,
  body: AddressPoolRequest,
): Promise<void> {
  const answer = api.post<WarningsJson | undefined>('/skep/address-pool', { body })
  writeWarnings(io, await explainOldAgent(answer, 'changes of the address pool'))
}

/** `init` only warns about the ranges that `swarm update` refuses, because releases have accepted them. */
export function warnAboutPool(io: CommandContext['io'], texts: readonly string[]): void {
  const Warnings = texts
    .filter((text) => [parseCidr(text) ?? []].flat().some(isUnroutable))
    .map(
      (text) =>
        `The range ${text} contains loopback, link-local or multicast addresses, which containers cannot use. Choose a private range with "agent swarm update --default-addr-pool".`,
    )
  writeWarnings(io, { Warnings })
}
