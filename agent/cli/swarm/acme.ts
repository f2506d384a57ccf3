// --acme and --acme-eab of `init` and `swarm update`. They stand beside the cluster's spec, and have a route of their
// own: docker's client sends a whole spec without them.

import { hasCode } from '../../../core/base/error.ts'
import { validateAcme } from '../../../core/spec/acme.ts'
import { type CommandContext, exitError } from '../command.ts'
import { cut } from '../flags/key-value.ts'
import { explainingAge } from '../hosts/host-api.ts'
import { type WarningsJson, writeWarnings } from '../messages.ts'

export interface AcmeRequest {
  readonly Directory: string
  readonly EABKeyID?: string
  readonly EABKey?: string
}

/** What the flags ask for; undefined without them. Throws what the cluster would, before anything is changed. */
export function acmeRequest({ flags }: Pick<CommandContext, 'flags'>): AcmeRequest | undefined {
  if (!flags.isSet('acme', 'acme-eab')) return undefined
  if (!flags.isSet('acme')) throw exitError('--acme-eab needs an authority: give --acme URL too', 1)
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
  writeWarnings(io, await explainingAge(api.post<WarningsJson | undefined>('/skep/acme', { body })))
}

/** Throws not-supported if the agent is too old for these flags. Whether it is in a cluster does not matter. */
export async function checkAcmeKnown({ api }: CommandContext): Promise<void> {
  try {
    await explainingAge(api.get('/skep/acme'))
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
  }
}
