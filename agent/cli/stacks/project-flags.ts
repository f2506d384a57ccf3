// Defines the flags that select and interpret the files of a Compose project.

import type { Flag } from '../flags/flags.ts'

export const composeFileFlag: Flag = {
  name: 'compose-file',
  short: 'c',
  kind: 'strings',
  help: 'Path to a Compose file, or "-" to read from stdin (default: COMPOSE_FILE, or compose.yaml and its override file)',
}

export const projectNameFlag: Flag = {
  name: 'project-name',
  short: 'p',
  kind: 'string',
  help: 'Name of the stack (default: that of the project in the current directory)',
}

export const envFileFlag: Flag = {
  name: 'env-file',
  kind: 'list',
  help: 'Read the variables for the Compose files from this file instead of .env',
}

export const profileFlag: Flag = {
  name: 'profile',
  kind: 'list',
  help: 'Enable the services of a profile, or "*" for all profiles (default: COMPOSE_PROFILES)',
}

export const rulesFlag: Flag = {
  name: 'rules',
  kind: 'string',
  help: 'Follow the rules of "compose" or "swarm" (default: those of the deployed stack, or chosen from the files)',
}
