// Defines the `agent stack` commands that turn the files of a project into a stack.

import { between, type CliCommand } from '../command.ts'
import { waitTimeoutFlag } from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'
import { composeFileFlag, envFileFlag, profileFlag, rulesFlag } from './project-flags.ts'

/** The flags that change the plan of a deployment. */
const planFlags: readonly Flag[] = [
  { name: 'prune', kind: 'bool', help: 'Prune services that are no longer referenced' },
  {
    name: 'resolve-image',
    kind: 'string',
    help: 'Query the registry to resolve image digest and supported platforms ("always", "changed", "never")',
    default: 'always',
  },
  {
    name: 'with-registry-auth',
    kind: 'bool',
    help: 'Send registry authentication details to Swarm agents',
  },
]

export const deployCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'config',
    usage: '[OPTIONS] [STACK]',
    short: 'Outputs the final config file, after doing merges and interpolations',
    arguments: between(0, 1),
    flags: [
      composeFileFlag,
      envFileFlag,
      profileFlag,
      rulesFlag,
      {
        name: 'escape-dollars',
        kind: 'bool',
        help: 'Print $ as $$, so that the output can be deployed (default without --compose-file)',
      },
      {
        name: 'no-consistency',
        kind: 'bool',
        help: 'Print the files even if they could not be deployed',
      },
      {
        name: 'quiet',
        short: 'q',
        kind: 'bool',
        help: 'Print nothing, and fail unless the files could be deployed as they are',
      },
      {
        name: 'skip-interpolation',
        kind: 'bool',
        help: 'Skip interpolation and output only merged config',
      },
    ],
    run: async (context) => (await import('./stack-config.ts')).showConfig(context),
  },
  {
    type: 'command',
    name: 'deploy',
    aliases: ['up'],
    usage: '[OPTIONS] [STACK]',
    short: 'Deploy a new stack or update an existing stack',
    arguments: between(0, 1),
    flags: [
      composeFileFlag,
      envFileFlag,
      profileFlag,
      rulesFlag,
      {
        name: 'detach',
        short: 'd',
        kind: 'bool',
        help: 'Exit immediately instead of waiting for the stack services to converge',
        default: 'true',
      },
      waitTimeoutFlag,
      ...planFlags,
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Suppress progress output' },
      {
        name: 'rollback-on-failure',
        kind: 'bool',
        help: 'Wait, and return the whole stack to its last good revision if a service fails or is not ready within --timeout (default: 10m)',
      },
    ],
    run: async (context) => (await import('./stack-deploy.ts')).deployStack(context),
  },
  {
    type: 'command',
    name: 'diff',
    usage: '[OPTIONS] [STACK]',
    short: 'Show what deploying the Compose files would change',
    arguments: between(0, 1),
    flags: [
      composeFileFlag,
      envFileFlag,
      profileFlag,
      rulesFlag,
      ...planFlags,
      {
        name: 'exit-code',
        kind: 'bool',
        help: 'Exit with status 1 if the deployment would change anything',
      },
    ],
    run: async (context) => (await import('./stack-diff.ts')).diffStack(context),
  },
]
