// The command table of `agent image`.

import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import { confirmFlag, filterFlag } from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'

const quietFlag: Flag = {
  name: 'quiet',
  short: 'q',
  kind: 'bool',
  help: 'Suppress verbose output',
}

export const imageCommands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'import',
    usage: '[OPTIONS] file|- [REPOSITORY[:TAG]]',
    short: 'Import the contents from a tarball to create a filesystem image',
    arguments: between(1, 2),
    flags: [
      {
        name: 'change',
        short: 'c',
        kind: 'list',
        help: 'Apply Dockerfile instruction to the created image',
      },
      {
        name: 'message',
        short: 'm',
        kind: 'string',
        help: 'Set commit message for imported image',
      },
    ],
    run: async (context) => (await import('./images.ts')).importImage(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: '[OPTIONS] IMAGE [IMAGE...]',
    short: 'Display detailed information on one or more images',
    arguments: atLeast(1),
    flags: [
      { name: 'format', short: 'f', kind: 'string', help: 'Format output using a custom template' },
    ],
    run: async (context) => (await import('./images.ts')).inspectImages(context),
  },
  {
    type: 'command',
    name: 'load',
    usage: '[OPTIONS]',
    short: 'Load an image from a tar archive or STDIN',
    arguments: none,
    flags: [
      {
        name: 'input',
        short: 'i',
        kind: 'string',
        help: 'Read from tar archive file, instead of STDIN',
      },
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Suppress the load output' },
    ],
    run: async (context) => (await import('./images.ts')).loadImages(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS] [REPOSITORY[:TAG]]',
    short: 'List images',
    arguments: between(0, 1),
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only show image IDs' },
      { name: 'no-trunc', kind: 'bool', help: "Don't truncate output" },
      { name: 'digests', kind: 'bool', help: 'Show digests' },
      { name: 'format', kind: 'string', help: 'Format output using a custom template' },
      filterFlag,
    ],
    run: async (context) => (await import('./images.ts')).listImages(context),
  },
  {
    type: 'command',
    name: 'prune',
    usage: '[OPTIONS]',
    short: 'Remove unused images',
    arguments: none,
    flags: [
      {
        name: 'all',
        short: 'a',
        kind: 'bool',
        help: 'Remove all unused images, not just dangling ones',
      },
      { ...confirmFlag, short: 'f' },
      { name: 'filter', kind: 'filter', help: 'Provide filter values (e.g. "until=<timestamp>")' },
    ],
    run: async (context) => (await import('./images.ts')).pruneImages(context),
  },
  {
    type: 'command',
    name: 'pull',
    usage: '[OPTIONS] NAME[:TAG|@DIGEST]',
    short: 'Download an image from a registry',
    arguments: exactly(1),
    flags: [
      { name: 'platform', kind: 'string', help: 'Platform of the image, such as linux/arm64' },
      quietFlag,
    ],
    run: async (context) => (await import('./images.ts')).pullImage(context),
  },
  {
    type: 'command',
    name: 'push',
    usage: '[OPTIONS] [NAME[:TAG]]',
    short: 'Copy an image from this machine to the manager given by --host, without a registry',
    arguments: between(0, 1),
    flags: [
      {
        name: 'input',
        short: 'i',
        kind: 'string',
        help: 'Read the image from a tar archive, or from STDIN (-)',
      },
      {
        name: 'from',
        kind: 'string',
        help: "Socket of the engine that has the image (default: this machine's Docker, then its agent)",
      },
      quietFlag,
    ],
    run: async (context) => (await import('./push.ts')).pushImages(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: '[OPTIONS] IMAGE [IMAGE...]',
    short: 'Remove one or more images',
    arguments: atLeast(1),
    flags: [{ name: 'force', short: 'f', kind: 'bool', help: 'Force removal of the image' }],
    run: async (context) => (await import('./images.ts')).removeImages(context),
  },
  {
    type: 'command',
    name: 'save',
    usage: '[OPTIONS] IMAGE [IMAGE...]',
    short: 'Save one or more images to a tar archive (streamed to STDOUT by default)',
    arguments: atLeast(1),
    flags: [
      { name: 'output', short: 'o', kind: 'string', help: 'Write to a file, instead of STDOUT' },
    ],
    run: async (context) => (await import('./images.ts')).saveImages(context),
  },
  {
    type: 'command',
    name: 'tag',
    usage: 'SOURCE_IMAGE[:TAG] TARGET_IMAGE[:TAG]',
    short: 'Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE',
    arguments: exactly(2),
    flags: [],
    run: async (context) => (await import('./images.ts')).tagImage(context),
  },
]
