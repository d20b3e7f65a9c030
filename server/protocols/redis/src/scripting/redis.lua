-- The table `redis` of scripts and function libraries, and the two entry points of the interpreter.

local native, sandbox = ...
local globals, read_only = sandbox.globals, sandbox.read_only
local select, type, xpcall = select, type, xpcall

-- The state of the running script.
local execute, is_read_only, is_resp3, error_location
-- While a library is being loaded: its functions, by their names in lower case.
local registered

local function fail(message)
  error({ err = "ERR " .. message })
end

-- Makes it an error to read a missing field.
local function strict(fields)
  return setmetatable(fields, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
  })
end

-- The part of `redis` that is also available while a library is being loaded.
local function common_api()
  local api = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
  api.REDIS_VERSION, api.REDIS_VERSION_NUM = native.version, native.version_number

  -- The message is discarded. It may contain values, and the log is not encrypted.
  function api.log(...)
    local level = tonumber((...) or "")
    if select("#", ...) < 2 then
      fail("redis.log() requires two arguments or more.")
    elseif not level then
      fail("First argument must be a number (log level).")
    elseif level < api.LOG_DEBUG or level > api.LOG_WARNING then
      fail("Invalid debug level.")
    end
  end

  return api
end

-- The API of running scripts

local redis = common_api()
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3

function redis.call(...)
  local reply, failed = execute({ ... }, select("#", ...), is_resp3)
  if failed then
    error(reply)
  end
  return reply
end

function redis.pcall(...)
  return (execute({ ... }, select("#", ...), is_resp3))
end

function redis.acl_check_cmd(...)
  local is_allowed = native.is_allowed({ ... }, select("#", ...), is_read_only)
  if is_allowed == nil then
    fail("Invalid command passed to redis.acl_check_cmd()")
  end
  return is_allowed
end

function redis.setresp(version)
  version = tonumber(version or "")
  if version ~= 2 and version ~= 3 then
    fail("RESP version must be 2 or 3.")
  end
  is_resp3 = version == 3
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    fail("wrong number of arguments")
  end
  local data = ...
  return native.sha1hex((type(data) == "string" or type(data) == "number") and data or "")
end

local function reply_constructor(build)
  return function(...)
    if select("#", ...) ~= 1 or type((...)) ~= "string" then
      return { err = "ERR wrong number or type of arguments" }
    end
    return build(...)
  end
end

redis.status_reply = reply_constructor(function(text)
  return { ok = text }
end)

-- The first word is the error code. A single word is a message without a code.
redis.error_reply = reply_constructor(function(text)
  text = string.match(text, "^%-?(.*)")
  return { err = string.find(text, " ", 1, true) and text or "ERR " .. text }
end)

-- All writes are always replicated, as effects.
function redis.set_repl(flags)
  flags = tonumber(flags or "")
  if not (flags and flags >= redis.REPL_NONE and flags <= redis.REPL_ALL) then
    fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.replicate_commands()
  return true
end

-- There is no debugger.
function redis.debug() end

function redis.breakpoint()
  return false
end

globals.redis = read_only(redis)
-- This is the name in Valkey.
globals.server = globals.redis
strict(globals)

-- The API of libraries that are being loaded

local NAMED_ARGUMENTS = {
  function_name = { "string", "function_name argument given to redis.register_function must be a string" },
  description = { "string", "description argument given to redis.register_function must be a string" },
  callback = { "function", "callback argument given to redis.register_function must be a function" },
  flags = { "table", "flags argument to redis.register_function must be a table representing function flags" },
}

local function named_arguments(given)
  if type(given) ~= "table" then
    fail("calling redis.register_function with a single argument is only applicable to Lua table "
      .. "(representing named arguments).")
  end
  local arguments = {}
  for key, value in pairs(given) do
    key = type(key) == "string" and string.lower(key)
    local rule = NAMED_ARGUMENTS[key] or fail("unknown argument given to redis.register_function")
    arguments[key] = type(value) == rule[1] and value or fail(rule[2])
  end
  return arguments.function_name or fail("redis.register_function must get a function name argument"),
    arguments.callback or fail("redis.register_function must get a callback argument"),
    arguments.description,
    arguments.flags
end

-- Returns the flags in their standard order, without duplicates.
local function parse_flags(given)
  local remaining, flags = {}, {}
  for _, flag in ipairs(given) do
    remaining[type(flag) == "string" and string.lower(flag)] = true
  end
  for _, flag in ipairs(native.flags) do
    flags[#flags + 1], remaining[flag] = remaining[flag] and flag, nil
  end
  return next(remaining) == nil and flags or fail("unknown flag given")
end

local library_api = common_api()

function library_api.register_function(...)
  local count, name, callback, description, flags = select("#", ...), ...
  if not registered then
    fail("redis.register_function can only be called on FUNCTION LOAD command")
  elseif count == 1 then
    name, callback, description, flags = named_arguments(...)
  elseif count ~= 2 then
    fail("wrong number of arguments to redis.register_function")
  elseif type(name) ~= "string" then
    fail("first argument to redis.register_function must be a string")
  elseif type(callback) ~= "function" then
    fail("second argument to redis.register_function must be a function")
  end
  local key = string.lower(name)
  if key == "" or string.find(key, "[^%w_]") then
    fail("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  elseif registered[key] then
    fail("Function already exists in the library")
  end
  registered[key] = { name = name, callback = callback, description = description, flags = parse_flags(flags or {}) }
end

local read_only_library_api = read_only(strict(library_api))
local library_globals = strict({ redis = read_only_library_api, server = read_only_library_api })

-- Entry points

local function record_location(problem)
  error_location = native.script_location()
  return problem
end

-- Returns whether the code has succeeded, its result or error, its protocol, and the location of the error.
local function run(execute_command, read_only_mode, code, is_script, keys, arguments)
  execute, is_read_only, is_resp3, error_location = execute_command, read_only_mode, false, nil
  local body = code
  if is_script then
    globals.KEYS, globals.ARGV = keys, arguments
  else
    body = function()
      return code(keys, arguments)
    end
  end
  local succeeded, result = xpcall(body, record_location)
  execute, globals.KEYS, globals.ARGV = nil, nil, nil
  return succeeded, result, is_resp3, error_location
end

-- Returns whether the code has succeeded, and its functions or its error.
-- The code has no access to data, time or random numbers. So it registers the same functions each time.
local function load_library(code)
  local functions = {}
  registered, sandbox.environment_metatable.__index = functions, library_globals
  local succeeded, problem = pcall(code)
  registered, sandbox.environment_metatable.__index = nil, globals
  return succeeded, succeeded and functions or problem
end

return globals.loadstring, run, load_library
