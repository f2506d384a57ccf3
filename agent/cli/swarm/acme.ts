// Handles the --acme and --acme-eab flags of `init` and `swarm update`. These settings have their
// own route and are stored outside the cluster's spec. Docker's CLI sends a complete spec without
// the fields that it does not know, so it would erase settings that were stored in the spec.

import { hasCode } from '../../../core/base/error.ts'
import { validateAcme } from '../../../core/spec/acme.ts'
import { type CommandContext, exitError } from '../command.ts'
import { cut } from '../flags/key-value.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { type WarningsJson, writeWarnings } from '../messages.ts'

export interface AcmeRequest {
  readonly Directory: string
  readonly EABKeyID?: string
  readonly EABKey?: string
}

/**
 * Builds the request from the flags, or returns undefined if neither flag is set. It validates the
 * values as the cluster would, so that the command fails before it changes anything.
 */
export function acmeRequest({ flags }: Pick<CommandContext, 'flags'>): AcmeRequest | undefined {
  if (!flags.isSet('acme', 'acme-eab')) return undefined
  if (!flags.isSet('acme')) throw exitError('--acme-eab requires an ACME server: add --acme URL', 1)
  const directory = flags.text('acme')
  const { before: keyId, after: key } = cut(flags.text('acme-eab'), ':')
  const isBound = flags.isSet('acme-eab')
  validateAcme({
    ...(directory === 'off' ? {} : { directoryUrl: directory }),
    ...(isBound ? { binding: { keyId, key } } : {}),
  })
  return { Directory: directory, ...(isBound ? { EABKeyID: keyId, EABKey: key } : {}) }
}

export async function sendAcme({ api, io }: CommandContext, body: AcmeRequest): Promise<void> {
  writeWarnings(
    io,
    await explainOldAgent(api.post<WarningsJson | undefined>('/skep/acme', { body })),
  )
}

/**
 * Throws `not-supported` if the agent is too old for the ACME flags. The agent does not need to be
 * part of a cluster.
 */
export async function checkAcmeKnown({ api }: CommandContext): Promise<void> {
  try {
    await explainOldAgent(api.get('/skep/acme'))
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
  }
}
