// The commands that need more than the agent's API, but do not need an agent on this machine. Both the
// executable and the client (agent/client) have them.

import { systemClock } from '../base/clock.ts'
import { preferMemoryToSpeed } from '../base/small-machine.ts'
import { between, type CliCommand, type CommandContext, exitError, none } from '../cli/command.ts'
import { listFormatFlag } from '../cli/flags/common-flags.ts'

/** Returns the text that `status` prints if the agent does not respond. */
type Examiner = (call: CommandContext) => Promise<string>

export function portableCommands(examine: Examiner): readonly CliCommand[] {
  return [statusRow(examine), uiRow, licensesRow]
}

const statusRow = (examine: Examiner): CliCommand => ({
  type: 'command',
  name: 'status',
  usage: '[OPTIONS]',
  short: 'Show problems in the cluster and suggest fixes',
  arguments: none,
  flags: [
    { name: 'all', short: 'a', kind: 'bool', help: 'Show all notes, even if there are problems' },
    listFormatFlag,
    { name: 'quiet', short: 'q', kind: 'bool', help: 'Only set the exit code' },
    {
      name: 'test-alert',
      alias: 'tell',
      kind: 'string',
      help: 'Send a test alert to the URL stored in this secret; exit with status 1 if delivery fails',
    },
  ],
  run: async (call) => {
    if (call.flags.isSet('test-alert')) {
      const { sendTestAlert: tellTarget } = await import('../cli/status/test-alert.ts')
      return tellTarget(call)
    }
    const { showStatus } = await import('../cli/status/status.ts')
    return showStatus(call, () => examine(call))
  },
})

const verbOfUiFlag = { format: 'status', https: 'enable', 'listen-addr': '', port: '' }

const uiRow: CliCommand = {
  type: 'command',
  name: 'ui',
  usage: '[OPTIONS] [enable DOMAIN | disable | status]',
  short: 'Open the web UI in a browser, or give it a permanent address',
  arguments: between(0, 2),
  checkArguments: ([verb, ...rest]) => {
    const isKnown =
      verb === 'enable'
        ? rest.length === 1
        : rest.length === 0 && /^(disable|status)$/.test(verb ?? 'status')
    if (isKnown) return
    const forms = '"agent ui", "agent ui enable DOMAIN", "agent ui disable" or "agent ui status"'
    throw exitError(`invalid command "agent ui ${[verb, ...rest].join(' ')}": run ${forms}`, 1)
  },
  flags: [
    { name: 'format', kind: 'string', help: "With status, print 'json' or a Go template" },
    {
      name: 'https',
      kind: 'string',
      help: 'With enable, the source of the certificate: auto, acme, local, secret:NAME or dns:NAME',
    },
    {
      name: 'listen-addr',
      kind: 'string',
      help: 'Serve a read-only web UI on this private IP address (not encrypted)',
    },
    {
      name: 'port',
      kind: 'uint',
      help: 'Port of the web UI; 0 selects any free port',
      default: '7377',
    },
  ],
  run: async (call) => {
    const [verb] = call.args
    for (const [name, owner] of Object.entries(verbOfUiFlag)) {
      if (!call.flags.isSet(name) || owner === (verb ?? '')) continue
      const place = owner === '' ? '"agent ui" without a command' : `"agent ui ${owner}"`
      throw exitError(`--${name} applies only to ${place}`, 125)
    }
    if (verb !== undefined) return (await import('../web-ui/server/address.ts')).manageAddress(call)
    // V8 is configured to save memory, because this process runs for hours and mostly forwards log
    // lines. With a busy log, heap growth and the optimizing compilers would otherwise nearly
    // double the memory use.
    preferMemoryToSpeed()
    const { pageFiles } = await import('../web-ui/server/page-files.ts')
    const { runUi } = await import('../web-ui/server/ui.ts')
    const { routeUncaughtErrors, stackOf } = await import('../web-ui/server/boundary.ts')
    routeUncaughtErrors((error) => {
      call.io.stderr.write(`${stackOf(error)}\n`)
      return process.exit(1)
    })
    return runUi(call, { files: pageFiles(), clock: systemClock })
  },
}

const licensesRow: CliCommand = {
  type: 'command',
  name: 'licenses',
  usage: '',
  short: 'Print the licenses of all software in this executable',
  arguments: none,
  flags: [],
  run: async ({ io }) => {
    const { readAsset } = await import('../../net/base/assets.ts')
    io.stdout.write(readAsset('LICENSE'))
    return undefined
  },
}
