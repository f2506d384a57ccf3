// Implements `stack follow`, `stack sync` and `stack unfollow`.

import { parseDuration } from '../../../core/base/time.ts'
import { defaultFiles, shortRevision } from '../../../core/object/stack-source.ts'
import { type CommandContext, exitError, forEachName } from '../command.ts'
import { given } from '../flags/flags.ts'
import { confirm, type WarningsJson, writeLine, writeLines, writeWarnings } from '../messages.ts'
import { checkStackName, type SourceJson, sourcePath } from './stack-list.ts'

interface PreviewJson {
  readonly Revision: string
  readonly RefName: string
  readonly Diff: string
  readonly Grants: readonly string[]
  readonly HostAccess: readonly string[]
}

export async function followStack({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [stack = '', url = ''] = args
  checkStackName(stack)
  const files = flags.all('compose-file')
  const isSingleFile = /\.ya?ml$/i.test(URL.parse(url)?.pathname ?? '')
  if (isSingleFile && (files.length > 0 || flags.isSet('ref'))) {
    throw exitError('the URL names a single Compose file: omit --compose-file and --ref', 125)
  }
  const source = {
    URL: url,
    Ref: flags.text('ref'),
    Files: isSingleFile || files.length > 0 ? files : [defaultFiles],
    Env: Object.fromEntries(flags.all('env').map(parseVariable)),
    AuthSecret: flags.text('auth-secret'),
    Interval: given(flags, 'every', parseDuration),
  }
  const preview = await api.post<PreviewJson>(`${sourcePath(stack)}/preview`, { body: source })
  const { Revision, RefName, Grants, HostAccess } = preview
  writeLine(io.stdout, preview.Diff.trimEnd())
  const grants = Grants.length === 0 ? 'nothing outside itself' : Grants.join(' ')
  writeLines(io.stdout, [`Stack ${stack} may use: ${grants}`])
  const hostAccess = HostAccess.join(' ')
  const risk = `Anyone who can change ${RefName || 'the file'} can change this stack${hostAccess && `, and can take over its nodes through ${hostAccess}`}.`
  if (!flags.isOn('yes')) {
    if (!(await confirm(io, risk))) throw exitError('nothing was changed', 1)
  } else if (hostAccess !== '' && !flags.isOn('allow-host-access')) {
    throw exitError(`${risk} To accept this, add --allow-host-access.`, 1)
  }
  await api.post(sourcePath(stack), { body: { ...source, Revision, RefName, Grants } })
  const progress = '"agent stack ls" shows the progress.'
  writeLine(io.stdout, `Stack ${stack} is deploying ${shortRevision(Revision)}. ${progress}`)
  return undefined
}

function parseVariable(text: string): readonly [string, string] {
  const [, name, value = ''] = /^([^=]+)=(.*)$/s.exec(text) ?? []
  if (name !== undefined) return [name, value]
  throw exitError('invalid --env: specify NAME=VALUE', 125)
}

export async function syncStack({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [stack = ''] = args
  checkStackName(stack)
  const body = { Force: flags.isOn('force') }
  const source = await api.post<SourceJson>(`${sourcePath(stack)}/sync`, { body })
  const { Summary, Failure } = source
  writeWarnings(io, source)
  if (Failure !== null) throw exitError(`${stack}: ${Summary}`, 1)
  writeLine(io.stdout, `${stack}: ${Summary}`)
  return undefined
}

export async function unfollowStacks({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (stack) => {
    checkStackName(stack)
    writeWarnings(io, await api.delete<WarningsJson | undefined>(sourcePath(stack)))
    writeLine(io.stdout, stack)
  })
  return undefined
}
