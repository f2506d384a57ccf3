// Implements the flags of `host ca` that rotate the internal CA. Like `host ca` itself, each step
// prints the root certificates that devices must trust. Advice goes to standard error, so that the
// output can be redirected to a file.

import { type CommandContext, exitError } from '../command.ts'
import { writeLine } from '../messages.ts'
import { explainOldAgent } from './host-api.ts'
import { waitOnHosts } from './service-hosts.ts'

const advice = {
  begin:
    'The internal CA has a new root certificate, but the old root still signs all certificates.\nInstall both root certificates on every client device, and then run "agent host ca --finish".',
  finish:
    'The new root now signs all certificates, and the old key has been deleted.\nRemove the old root certificate from your client devices.',
  abort:
    'The rotation has been cancelled, and the new key has been deleted.\nRemove the new root certificate from the client devices on which you installed it.',
  replace:
    'The internal CA has been replaced, and the old key has been deleted.\nOn every client device, remove the old root certificate and install the new one. A device that still trusts the old root accepts certificates that are made with the stolen key.',
}

export async function rotateHostRoot(context: CommandContext): Promise<undefined> {
  const { api, io } = context
  const Step = stepOf(context)
  const { Certificate } = await explainOldAgent(
    api.post<{ readonly Certificate: string }>('/skep/host-ca/rotate', { body: { Step } }),
    'the rotation of the internal CA',
  )
  writeLine(io.stdout, Certificate.trimEnd())
  if (Step === 'finish' || Step === 'replace') {
    await waitOnHosts(context, {
      filters: {},
      isDue: ({ Certificate }) => Certificate.Pending && Certificate.Source === 'root',
    })
  }
  writeLine(io.stderr, advice[Step])
  return undefined
}

function stepOf({ flags }: CommandContext): keyof typeof advice {
  const isCompromised = flags.isOn('compromised')
  if (flags.isOn('abort')) {
    if (!flags.isOn('finish') && !isCompromised) return 'abort'
    throw exitError('--abort cannot be combined with --finish or --compromised', 1)
  }
  if (flags.isOn('finish')) {
    if (!isCompromised) return 'finish'
    const text =
      '--finish cannot be combined with --compromised, because the waiting root may be stolen too: use --rotate --compromised'
    throw exitError(text, 1)
  }
  if (!flags.isOn('rotate')) throw exitError('--compromised requires --rotate', 1)
  return isCompromised ? 'replace' : 'begin'
}
