// Names the Skep way for each common flag of Docker Compose that a command does not accept. This file
// is loaded only after a command line has failed to parse.

const changes = ['stack rm', 'stack stop', 'stack start', 'stack restart']
const lists = ['stack ps', 'stack services', 'stack history', 'stack rollback', 'stack promote']
const runs = ['stack run', 'service run']

/** Each row has the commands without the leading "agent", Compose's flags, and the hint. */
export const composeHints: readonly (readonly [
  commands: readonly string[],
  flags: string,
  hint: string,
])[] = [
  [
    ['stack'],
    '-f --file -c --compose-file -p --project-name --env-file --profile',
    'Write this flag after the command. A Compose file is named with -c, as in "agent stack deploy -c FILE STACK".',
  ],
  [
    [...changes, ...lists, 'stack run', 'stack exec'],
    '-f --file',
    'If you meant to name a Compose file, use -c FILE.',
  ],
  [
    ['stack rm', ...lists.filter((each) => each !== 'stack ps')],
    '-p --project-name',
    'Pass the name of the stack as an argument.',
  ],
  [
    [...changes, ...lists, 'stack logs'],
    '--env-file --profile --project-directory',
    'This command acts on the deployed services of all profiles. Pass the name of the stack as an argument.',
  ],
  [
    changes,
    '-t --timeout',
    'The key stop_grace_period sets how long a container may take to stop. --timeout limits only the wait of this command, and needs a unit, as in --timeout 30s.',
  ],
  [
    ['stack deploy'],
    '--force-recreate --always-recreate-deps',
    'To replace the containers of unchanged services, run "agent stack restart" after the deployment.',
  ],
  [
    ['stack deploy'],
    '--no-recreate --no-deps --no-start',
    'A deployment applies the whole file, and restarts only the services that it changes. "agent stack diff" shows them.',
  ],
  [['stack deploy'], '--dry-run', 'To see what a deployment would change, run "agent stack diff".'],
  [
    ['stack deploy'],
    '--scale',
    'Set deploy.replicas in the file, or run "agent service scale SERVICE=COUNT".',
  ],
  [
    ['stack deploy'],
    '--abort-on-container-exit --abort-on-container-failure --exit-code-from',
    'To run a service once and get its exit status, use "agent stack run SERVICE".',
  ],
  [
    ['stack deploy'],
    '--attach --attach-dependencies --no-attach --no-log-prefix --timestamps',
    'A deployment shows no logs. Run "agent stack logs --follow" afterwards.',
  ],
  [['stack deploy'], '--quiet-pull --quiet-build', 'Use --quiet instead.'],
  [['stack deploy'], '--no-color', 'Set the variable NO_COLOR=1 instead.'],
  [
    ['stack deploy'],
    '--project-directory',
    'Paths are relative to the first file. Name that file with --file.',
  ],
  [
    ['stack deploy'],
    '--renew-anon-volumes -V',
    'To start with empty volumes, first run "agent stack rm --volumes". This deletes the data in the named volumes too.',
  ],
  [['stack deploy'], '--watch -w', 'Run "agent stack deploy --build" after each edit.'],
  [['stack deploy'], '-t', 'The key stop_grace_period sets how long a container may take to stop.'],
  [
    ['stack config'],
    '--services --volumes --images --profiles',
    'This command prints the whole file. "agent stack services" lists the deployed services.',
  ],
  [['stack rm'], '--rmi', 'To remove an image from a node, use "agent image rm IMAGE".'],
  [
    ['stack start'],
    '--wait --wait-timeout',
    'The command waits by default. To limit the wait, use --timeout 60s.',
  ],
  [
    ['stack restart'],
    '--no-deps',
    'The command restarts only the services that you name, so omit this flag.',
  ],
  [['stack ps'], '-a --all', 'The list always includes ended tasks, so omit this flag.'],
  [['stack ps'], '--services', 'To list the services, use "agent stack services".'],
  [['stack ps'], '--status', 'To list only the current tasks, use --filter desired-state=running.'],
  [['stack logs'], '--file', 'To name a Compose file, use -c FILE.'],
  [['stack logs'], '--no-color', 'The output has no colors, so omit this flag.'],
  [['stack logs'], '--index', 'To see the logs of one replica, use "agent logs SERVICE.SLOT".'],
  [['exec'], '--index', 'To choose a replica, name it as SERVICE.SLOT, such as web.2.'],
  [
    runs,
    '-P --service-ports --publish --use-aliases --name',
    'A one-off command has no published ports, aliases or fixed name. Declare a service with these settings, and deploy it with "agent stack deploy".',
  ],
  [
    runs,
    '-v --volume -l --label --cap-add --cap-drop',
    'A one-off command has the settings of its service. Declare another service in a profile of the Compose file, and run it with "agent stack run SERVICE".',
  ],
  [
    ['stack run'],
    '--remove-orphans',
    'To remove the services that have left the files, use "agent stack deploy --prune".',
  ],
  [
    ['stack run'],
    '--pull --quiet-pull',
    'To decide when the image is pulled, set pull_policy in the Compose file.',
  ],
  [['service run'], '--no-deps', 'This command starts no dependencies, so omit this flag.'],
]

/** Returns the hint for the flag that an error of the parser names, if there is one. */
export function composeHint(path: string, message: string): string | undefined {
  const command = path.slice(path.indexOf(' ') + 1)
  const [, long, short, invalid] =
    /^unknown flag: (\S+)|^unknown shorthand flag: '(.)'|^invalid argument .* for "([\w-]+)[",]/.exec(
      message,
    ) ?? []
  const flag = long ?? invalid ?? `-${short}`
  return composeHints.find(
    ([commands, flags]) => commands.includes(command) && flags.split(' ').includes(flag),
  )?.[2]
}
