// Defines the `agent stack` commands that turn the files of a project into a stack.

import { type ArgumentRule, atLeast, between, type CliCommand } from '../command.ts'
import {
  listFormatFlag,
  quietProgressFlag,
  registryAuthFlag,
  waitTimeoutFlag,
} from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'
import {
  composeFileFlag,
  envFileFlag,
  profileFlag,
  projectNameFlag,
  rulesFlag,
} from './project-flags.ts'

/** The flags that select the project. up-flags.ts translates those that come from Compose. */
const fileFlags: readonly Flag[] = [
  {
    name: 'file',
    short: 'f',
    kind: 'list',
    help: 'Path to a Compose file, as with --compose-file',
  },
  composeFileFlag,
  envFileFlag,
  profileFlag,
  projectNameFlag,
  rulesFlag,
]

const serviceFlag: Flag = {
  name: 'service',
  kind: 'list',
  help: 'Select only this service and its dependencies',
}

/** Compose takes the names of services in this place. */
const stackArgument: ArgumentRule = {
  min: 0,
  max: 1,
  advice: 'The argument is the name of the stack. To select services, repeat --service NAME.',
}

const platformFlag = (usual: string): Flag => ({
  name: 'platform',
  kind: 'string',
  help: `Platform for the services that name none, such as linux/arm64 (default: that of ${usual})`,
})

/** The flags that change the plan of a deployment. */
const planFlags: readonly Flag[] = [
  {
    name: 'only',
    kind: 'list',
    help: 'Deploy as a pilot, only to the nodes that match this constraint',
  },
  {
    name: 'prune',
    alias: 'remove-orphans',
    kind: 'bool',
    help: 'Prune services that are no longer referenced',
  },
  {
    name: 'pull',
    kind: 'string',
    help: 'Replace the pull_policy of all services ("always", "missing", "never")',
  },
  {
    name: 'resolve-image',
    kind: 'string',
    help: 'Query the registry to resolve image digest and supported platforms ("always", "changed", "never")',
    default: 'always',
  },
  registryAuthFlag,
]

/** A command with these flags must call `withOwnFlags`. */
export const waitFlags: readonly Flag[] = [
  waitTimeoutFlag,
  { name: 'wait', kind: 'bool', help: 'Wait for the services, as with --detach=false' },
  { name: 'wait-timeout', kind: 'seconds', help: 'Like --timeout, but in seconds' },
]

export const nowFlag: Flag = {
  name: 'now',
  kind: 'bool',
  help: 'Do not wait for the update windows of the nodes',
}

export const guardFlag: Flag = {
  name: 'rollback-on-failure',
  kind: 'bool',
  help: 'Wait, and return the whole stack to its last good revision if a service fails or is not ready within --timeout (default: 10m). A global service goes on without a node that is down or lacks room',
}

export const deployCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'build',
    usage: '[OPTIONS] [SERVICE...]',
    short: "Build the images of a project's services for its next deployment",
    arguments: atLeast(0),
    flags: [
      ...fileFlags,
      { name: 'build-arg', kind: 'list', help: 'Set a build argument (NAME=VALUE)' },
      { name: 'no-cache', kind: 'bool', help: "Do not use the builder's cache" },
      platformFlag('their nodes'),
      { name: 'pull', kind: 'bool', help: 'Pull newer versions of the base images' },
      quietProgressFlag,
    ],
    run: async (context) => (await import('./resolve/build-images.ts')).buildStack(context),
  },
  {
    type: 'command',
    name: 'config',
    usage: '[OPTIONS] [STACK]',
    short: 'Outputs the final config file, after doing merges and interpolations',
    arguments: stackArgument,
    flags: [
      ...fileFlags,
      serviceFlag,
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
    run: async (context) => {
      const { withOwnFlags } = await import('./up-flags.ts')
      return (await import('./stack-config.ts')).showConfig(withOwnFlags(context))
    },
  },
  {
    type: 'command',
    name: 'deploy',
    aliases: ['up'],
    usage: '[OPTIONS] [STACK]',
    short: 'Deploy a new stack or update an existing stack',
    arguments: stackArgument,
    flags: [
      ...fileFlags,
      serviceFlag,
      { name: 'build', kind: 'bool', help: 'Build the images of all services that have "build"' },
      { name: 'no-build', kind: 'bool', help: 'Fail instead of building a missing image' },
      {
        name: 'images',
        kind: 'string',
        help: 'Take all images from this archive of "stack save", and contact no registry',
      },
      {
        name: 'detach',
        short: 'd',
        kind: 'bool',
        help: 'Exit immediately instead of waiting for the stack services to converge; without this flag, a terminal shows the first minute',
        default: 'true',
      },
      ...waitFlags,
      ...planFlags,
      quietProgressFlag,
      nowFlag,
      guardFlag,
    ],
    run: async (context) => (await import('./stack-deploy.ts')).deployStack(context),
  },
  {
    type: 'command',
    name: 'diff',
    usage: '[OPTIONS] [STACK]',
    short: 'Show what deploying the Compose files would change',
    arguments: stackArgument,
    flags: [
      ...fileFlags,
      serviceFlag,
      ...planFlags,
      {
        name: 'exit-code',
        kind: 'bool',
        help: 'Exit with status 1 if the deployment would change anything',
      },
      listFormatFlag,
    ],
    run: async (context) => (await import('./stack-diff.ts')).diffStack(context),
  },
  {
    type: 'command',
    name: 'save',
    usage: '[OPTIONS] [STACK]',
    short: 'Build or pull all images of a project, and write them to one archive',
    arguments: between(0, 1),
    flags: [
      ...fileFlags,
      {
        name: 'build',
        kind: 'bool',
        help: "Under Swarm's rules, also build the services that name an image",
      },
      { name: 'no-build', kind: 'bool', help: 'Pull all images instead of building any' },
      { name: 'output', short: 'o', kind: 'string', help: 'Write the archive to this file' },
      platformFlag('the builder'),
      quietProgressFlag,
    ],
    run: async (context) => (await import('./stack-archive.ts')).saveStack(context),
  },
]
