-- Builds the standard library that scripts see. Scripts get only what is listed here.
--
-- Two rules apply to each function. It must not change anything that another script can see. And it must not run for
-- long in C, because the time limit is checked only between Lua instructions.

local native = ...
local caught, check_limits, next_match = native.caught, native.check_limits, native.next_match
local error, getmetatable, select, tonumber, type = error, getmetatable, select, tonumber, type
local concat, insert, remove, sort, sub = table.concat, table.insert, table.remove, table.sort, string.sub
local pcall, xpcall, rawget, rawset, setmetatable, unpack = pcall, xpcall, rawget, rawset, setmetatable, unpack

local function pick(source, names)
  local copy = {}
  for name in string.gmatch(names, "%S+") do
    copy[name] = assert(source[name])
  end
  return copy
end

local globals = pick(_G, [[_VERSION assert error gcinfo getmetatable ipairs next pairs rawequal select tonumber tostring
  type]])
local libraries = {
  bit = native.bit,
  cjson = native.cjson,
  cmsgpack = native.cmsgpack,
  coroutine = pick(coroutine, "running status yield"),
  math = pick(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min modf
    pi pow rad sin sinh sqrt tan tanh]]),
  os = pick(native, "clock"),
  string = pick(string, "byte char dump format len lower reverse sub upper"),
  struct = native.struct,
  table = pick(table, "getn"),
}
libraries.math.mod, libraries.math.random, libraries.math.randomseed = math.fmod, native.random, native.randomseed
libraries.string.find, libraries.string.match, libraries.string.rep = native.find, native.match, native.rep

-- Read-only tables

-- Lua 5.1 has no read-only tables, so a script gets an empty proxy. `contents` maps each proxy to its table.
local contents = {}
local hidden_metatable = {}

local function refuse_write()
  error("Attempt to modify a readonly table", 2)
end

-- Returns the proxy and its metatable.
local function read_only(content, proxy)
  local metatable = { __index = content, __newindex = refuse_write, __metatable = hidden_metatable }
  proxy = setmetatable(proxy or {}, metatable)
  contents[proxy] = content
  return proxy, metatable
end

read_only({}, hidden_metatable)
local environment, environment_metatable = read_only(globals)
globals._G = environment

-- For functions that ignore `__newindex`.
local function check_writable(target)
  if contents[target] then
    error("Attempt to modify a readonly table", 3)
  end
end

function globals.rawget(source, key)
  return rawget(contents[source] or source, key)
end

function globals.rawset(target, key, value)
  check_writable(target)
  return rawset(target, key, value)
end

function globals.setmetatable(target, metatable)
  check_writable(target)
  return setmetatable(target, metatable)
end

-- The settings of the garbage collector would outlive the script.
function globals.collectgarbage(option, size)
  check_limits()
  if option == nil or option == "collect" or option == "count" or option == "step" then
    return collectgarbage(option, size)
  end
  return 0
end

-- Loading code

-- The compiler can be interrupted only when it asks for more code. Its time is quadratic for some inputs, such as long
-- chains of `and`, or constants with the same hash.
local CODE_PIECE_BYTES = 1024

-- Refuses bytecode, because Lua does not verify it. Invalid bytecode can corrupt memory.
function globals.loadstring(code, name)
  if string.byte(code) == 27 then
    return nil, "attempt to load a binary chunk"
  end
  local position = 0
  local function next_piece()
    check_limits()
    position = position + CODE_PIECE_BYTES
    return sub(code, position - CODE_PIECE_BYTES + 1, position)
  end
  -- The parser of Lua 5.1 is not safe if the garbage collector runs in its reader.
  collectgarbage("stop")
  local was_called, chunk, problem = pcall(load, next_piece, name or code)
  collectgarbage("restart")
  if not (was_called and chunk) then
    return nil, caught(problem or chunk)
  end
  return setfenv(chunk, environment)
end

-- Reads all pieces first, so that no code of the script runs inside of the parser.
function globals.load(read, name)
  local pieces = {}
  for piece in read do
    if piece == "" then
      break
    end
    pieces[#pieces + 1] = piece
  end
  return globals.loadstring(libraries.table.concat(pieces), name or "=(load)")
end

-- Catching errors

-- Each caught error must pass through `caught`, which fails again if the script was aborted.
local function filter_error(succeeded, ...)
  if succeeded then
    return true, ...
  end
  return false, caught((...))
end

-- `redis.call` raises a table, but `pcall` returns its message.
local function unwrap_error(succeeded, ...)
  if succeeded then
    return true, ...
  end
  local problem = caught((...))
  local message = type(problem) == "table" and rawget(problem, "err")
  return false, type(message) == "string" and message or problem
end

function globals.pcall(...)
  return unwrap_error(pcall(...))
end

-- After an error in the hook, Lua runs the error handler without the hook. So an abort must skip the script's handler.
function globals.xpcall(body, handler)
  return filter_error(xpcall(body, function(problem)
    return handler(caught(problem))
  end))
end

function libraries.coroutine.resume(...)
  return filter_error(coroutine.resume(...))
end

-- Each coroutine counts its instructions from zero. So a tree of short coroutines would never reach the hook.
for name, create in pairs(pick(coroutine, "create wrap")) do
  libraries.coroutine[name] = function(body)
    check_limits()
    return create(body)
  end
end

-- Tables

-- No array that fits into the memory limit is longer. But a sparse table can report a much greater length.
local MAX_INDEX = 2 ^ 24

-- Larger numbers cause long loops and integer overflows in C.
local function check_range(first, last)
  if not (math.abs(first) <= MAX_INDEX and math.abs(last) <= MAX_INDEX) then
    error("table index is out of range", 3)
  end
end

-- If the callback is a C function, no Lua instruction would run between its calls.
local function interruptible(callback)
  return function(first, second)
    return callback(first, second)
  end
end

local function less(a, b)
  return a < b
end

-- Passes no extra arguments, because they would reduce the maximum number of results.
function globals.unpack(list, ...)
  local first, last = ...
  if first then
    check_range(first, last or #list)
  end
  return unpack(list, ...)
end

-- One step of a loop in C can be slow: it may rehash a large table, or search a long chain of collisions. So C gets
-- only this many elements at a time.
local MAX_SHIFTED_IN_C, MAX_JOINED_IN_C = 16, 1024

-- Converts an index like C does. The conversion of a number outside of this range would be undefined.
local function to_index(value)
  local number = tonumber(value or "")
  if not (number and number >= -MAX_INDEX and number <= MAX_INDEX) then
    error(number and "table index is out of range" or "bad argument (number expected, got " .. type(value) .. ")", 3)
  end
  return (math.modf(number))
end

-- Copies the element `index + step` to `index`, for each index from `first` to `last`.
local function shift(list, first, last, step)
  if getmetatable(list) == nil then
    for index = first, last, step do
      list[index] = list[index + step]
    end
  else
    for index = first, last, step do
      rawset(list, index, rawget(list, index + step))
    end
  end
end

function libraries.table.insert(list, ...)
  check_writable(list)
  if select("#", ...) ~= 2 or type(list) ~= "table" then
    return insert(list, ...)
  end
  local position, value = ...
  position = to_index(position)
  local length = to_index(#list)
  if length - position < MAX_SHIFTED_IN_C then
    return insert(list, position, value)
  end
  shift(list, length + 1, position + 1, -1)
  rawset(list, position, value)
end

function libraries.table.remove(list, position)
  if not position or type(list) ~= "table" then
    return remove(list, position)
  end
  position = to_index(position)
  local length = to_index(#list)
  if position < 1 or length - position < MAX_SHIFTED_IN_C then
    return remove(list, position)
  end
  local removed = rawget(list, position)
  shift(list, position, length - 1, 1)
  rawset(list, length, nil)
  return removed
end

function libraries.table.concat(list, separator, first, last)
  if type(list) ~= "table" then
    return concat(list)
  end
  first, last = to_index(first or 1), to_index(last or #list)
  if last - first < MAX_JOINED_IN_C then
    return concat(list, separator, first, last)
  end
  local pieces = {}
  for from = first, last, MAX_JOINED_IN_C do
    check_limits()
    pieces[#pieces + 1] = concat(list, separator, from, math.min(last, from + MAX_JOINED_IN_C - 1))
  end
  return libraries.table.concat(pieces, separator)
end

function libraries.table.maxn(list)
  check_limits()
  return table.maxn(list)
end

function libraries.table.sort(list, compare)
  return sort(list, compare and interruptible(compare) or less)
end

for name, visit in pairs(pick(table, "foreach foreachi")) do
  libraries.table[name] = function(source, callback)
    return visit(source, interruptible(callback))
  end
end

-- Strings

-- These functions call back into the script. In Rust, each nested call would need a lot of native stack.
-- `next_match` uses offsets that start at zero, and the end of a match is exclusive.

function libraries.string.gmatch(text, pattern)
  local from = 0
  local function advance(start, finish, ...)
    if start then
      from = start == finish and finish + 1 or finish
      return ...
    end
  end
  return function()
    return advance(next_match(text, pattern, from, false))
  end
end

function libraries.string.gsub(text, pattern, replacement, limit)
  local lookup = replacement
  if type(replacement) == "table" then
    lookup = function(key)
      return replacement[key]
    end
  elseif type(replacement) ~= "function" then
    return native.substitute(text, pattern, replacement, limit)
  end
  local is_anchored = sub(pattern, 1, 1) == "^"
  local pieces, count, copied, from = {}, 0, 0, 0
  local function replace(start, finish, ...)
    if not start then
      return false
    end
    local value = lookup(...)
    if type(value) == "string" or type(value) == "number" then
      pieces[#pieces + 1] = sub(text, copied + 1, start) .. value
      copied = finish
    elseif value then
      error("invalid replacement value (a " .. type(value) .. ")", 3)
    end
    count, from = count + 1, start == finish and finish + 1 or finish
    return not is_anchored
  end
  limit = math.floor(limit or math.huge)
  while count < limit and replace(next_match(text, pattern, from, true)) do
  end
  return concat(pieces) .. sub(text, copied + 1), count
end

for name, library in pairs(libraries) do
  globals[name] = read_only(library)
end

local string_metatable = getmetatable("")
string_metatable.__index = libraries.string
string_metatable.__metatable = read_only({ __index = globals.string })

return {
  globals = globals,
  read_only = read_only,
  environment_metatable = environment_metatable,
}
