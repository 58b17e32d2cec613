-- Results of Lua's library that depend on the C library or on the JSON code. They are those of native Lua 5.4.
--
-- Each section is one test, and each arrow shows a line of its output. `plimsoll run library.lua` prints the same.

local inf, nan = math.huge, 0 / 0

-- Prints values with spaces between them. The sign of NaN depends on the processor, so it is left out.
local function show(...)
  local texts = table.pack(...)
  for i = 1, texts.n do texts[i] = texts[i] ~= texts[i] and "nan" or tostring(texts[i]) end
  print(table.concat(texts, " "))
end

-- Prints floats with all their digits.
local function exact(...)
  local texts = {...}
  for i, number in ipairs(texts) do texts[i] = number ~= number and "nan" or ("%.17g"):format(number) end
  print(table.concat(texts, " "))
end

-- Returns the kind of the error that a call raises.
local function kind(call, ...)
  local is_ok, err = pcall(call, ...)
  return is_ok and "no error" or err:kind()
end

-- Returns the exponents in a range for which a check fails.
local function failures(first, last, check)
  local exponents = {}
  for n = first, last do exponents[#exponents + 1] = not check(n) and n or nil end
  return "[" .. table.concat(exponents, ",") .. "]"
end

--- powers are exact
exact(2^53, 2^53 + 1, 2^63, 2^-1074, 2^1023)
--> 9007199254740992 9007199254740992 9.2233720368547758e+18 4.9406564584124654e-324 8.9884656743115795e+307
exact(10^15, 10^22, 10^308, 10^-5, 10^-308)
--> 1000000000000000 1e+22 1e+308 1.0000000000000001e-05 9.9999999999999991e-309
exact(3^33, 5^22, 7^18, (-3)^3, 1.5^10, 2^0.5, 9^0.5, 8^(1/3))
--> 5559060566555523 2384185791015625 1628413597910449 -27 57.6650390625 1.4142135623730951 3 2
show(failures(-22, 22, function(n) return 10^n == tonumber("1e" .. n) end))
--> []
show(failures(-1074, 1023, function(n) return 2^n == tonumber("0x1p" .. n) end))
--> []

--- powers follow C in their special cases
show(1^nan, 1^inf, (-1)^inf, (-1)^-inf, nan^0, 0^0, nan^1, 2^nan)
--> 1.0 1.0 1.0 1.0 1.0 1.0 nan nan
show(0^-1, (-0.0)^-1, (-0.0)^3, (-0.0)^0.5, (-8)^(1/3), (-inf)^0.5, (-inf)^3, (-inf)^-3)
--> inf -inf -0.0 0.0 nan inf -inf -0.0
show(2^1024, 2^-1075, 10^309, 0.5^inf, 0.5^-inf, 2^-inf)
--> inf 0.0 inf 0.0 inf 0.0

--- logarithms are exact for powers of their base
exact(math.log(8, 2), math.log(1000, 10), math.log(1e15, 10), math.log(0.001, 10), math.log(1), math.log(math.exp(1)))
--> 3 3 15 -3 0 1
show(failures(-1074, 1023, function(n) return math.log(2^n, 2) == n end))
--> []
show(failures(-22, 22, function(n) return math.log(tonumber("1e" .. n), 10) == n end))
--> []
show(math.log(81, 3), math.log(10), math.log(10, 2), math.log(2, 10), math.log(5e-324))
--> 4.0 2.302585092994 3.3219280948874 0.30102999566398 -744.44007192138
show(math.log(0), math.log(-1), math.log(inf), math.log(0, 2), math.log(-1, 10), math.log(2, 1), math.log(1, 1))
--> -inf nan inf -inf nan inf nan

--- exponentials, roots and angles have 14 correct digits
show(math.exp(0), math.exp(1), math.exp(709), math.exp(710), math.exp(-745), math.exp(-inf))
--> 1.0 2.718281828459 8.218407461555e+307 inf 4.9406564584125e-324 0.0
show(math.sqrt(2), math.sqrt(-0.0), math.sqrt(-1), math.sqrt(inf))
--> 1.4142135623731 -0.0 nan inf
show(math.sin(1), math.cos(1), math.tan(1), math.sin(math.pi), math.cos(math.pi))
--> 0.8414709848079 0.54030230586814 1.5574077246549 1.2246467991474e-16 -1.0
show(math.sin(1e22), math.cos(1e300), math.tan(math.pi / 2), math.sin(-0.0), math.sin(inf))
--> -0.85220084976719 -0.57538611195755 1.6331239353195e+16 -0.0 nan
show(math.asin(1), math.acos(-1), math.acos(1), math.asin(2), math.atan(1))
--> 1.5707963267949 3.1415926535898 0.0 nan 0.78539816339745
show(math.atan(0, -1), math.atan(-0.0, -1), math.atan(0, 0), math.atan(-1, 0), math.atan(inf, inf))
--> 3.1415926535898 -3.1415926535898 0.0 -1.5707963267949 0.78539816339745

--- remainders and rounding keep their signs
show(math.fmod(7, 3), math.fmod(-7, 3), math.fmod(5.5, -2), math.fmod(-6.0, 3), math.fmod(1, inf), math.fmod(inf, 1))
--> 1 -1 1.5 -0.0 1.0 nan
show(-5.5 % 2, 5.5 % -2, -1 % inf, 1 % -inf, 1.0 % 0, -7 // 2, -7.5 // 2, 1 // 0.0)
--> 0.5 -0.5 inf -inf nan -4 -4.0 inf
exact(math.fmod(1e308, 7), math.fmod(2^53, 10), 1 % 0.1, math.fmod(1e-310, 3e-320))
--> 3 2 0.09999999999999995 4.1254481427744086e-321
show(math.floor(-0.5), math.ceil(-0.5), math.floor(2^62), math.floor(1e100), math.modf(-3.75))
--> -1 0 4611686018427387904 1e+100 -3 -0.75

--- integers have 64 bits
show(math.maxinteger, math.maxinteger + 1, 1 << 40, math.mininteger // -1)
--> 9223372036854775807 -9223372036854775808 1099511627776 -9223372036854775808
show(math.tointeger(2^53), math.tointeger(2^63), math.maxinteger < 2^63, (1 << 53) + 1 == 2^53)
--> 9007199254740992 nil true false
show(("%d %x %5d %-5d| %+d %05d %o"):format(math.mininteger, -1, 42, 42, 42, -42, 8))
--> -9223372036854775808 ffffffffffffffff    42 42   | +42 -0042 10

--- floats are printed with 14 digits
show(2^53, 1e15, 1e14, 100.0, -0.0, 0.1, 1 / 3, 1e-5, 0.0001)
--> 9.007199254741e+15 1e+15 1e+14 100.0 -0.0 0.1 0.33333333333333 1e-05 0.0001
show(1e308, 5e-324, inf, -inf, 123456789012345.678, 0.1 + 0.2)
--> 1e+308 4.9406564584125e-324 inf -inf 1.2345678901235e+14 0.3

--- string.format rounds correctly
show(("%.14g %.17g %g %g %#g %G"):format(0.1, 0.1, 100000, 1e6, 1, 1e-10))
--> 0.1 0.10000000000000001 100000 1e+06 1.00000 1E-10
show(("[%5.2f] [%5.2f] [%-7.1f] [%+.0f] [%08.3f]"):format(3.14159, 2.675, 0.25, 2.5, -1.5))
--> [ 3.14] [ 2.67] [0.2    ] [+2] [-001.500]
show(("%.0f %.0f %.20f %.0f"):format(0.5, 1.5, 0.1, 1e23))
--> 0 2 0.10000000000000000555 99999999999999991611392
show(("%e %.0e %.3E %5s %f"):format(12345.678, 25, 5e-324, "ab", -inf), #("%.99f"):format(1e308))
--> 1.234568e+04 2e+01 4.941E-324    ab -inf 409
show(("%a %a %a %A %.2a"):format(1, 0.1, -0.0, 255.5, 1 / 3))
--> 0x1p+0 0x1.999999999999ap-4 -0x0p+0 0X1.FFP+7 0x1.55p-2
show(("%q %q %q %q"):format(0.1, inf, nan, math.mininteger))
--> 0x1.999999999999ap-4 1e9999 (0/0) 0x8000000000000000

--- tonumber reads decimal and hexadecimal floats
exact(tonumber("0x1.8p1"), tonumber("0x.1"), tonumber("0xA."), tonumber("0x1p-1074"), 0x1.fffffffffffffp1023)
--> 3 0.0625 10 4.9406564584124654e-324 1.7976931348623157e+308
exact(tonumber("1e23"), tonumber("9007199254740993.0"), tonumber("9007199254740993.0000000001"))
--> 9.9999999999999992e+22 9007199254740992 9007199254740994
exact(tonumber("2.2250738585072011e-308"), tonumber("2.4703282292062328e-324"), tonumber("2.47e-324"))
--> 2.2250738585072009e-308 4.9406564584124654e-324 0
show(tonumber("1e309"), tonumber("-1e-400"), tonumber(" .5 "), tonumber("5."), "1e1" + 1, tonumber("z", 36))
--> inf -0.0 0.5 5.0 11.0 35
show(tonumber("9223372036854775807"), tonumber("9223372036854775808"), tonumber("0xffffffffffffffff"))
--> 9223372036854775807 9.2233720368548e+18 -1
show(tonumber("inf"), tonumber("nan"), tonumber("1e"), tonumber("0x"), tonumber("1,5"), tonumber(""))
--> nil nil nil nil nil nil

--- json.encode writes the shortest digits of a float
show(json.encode {0.1, 0.1 + 0.2, 1.0, -0.0, 100.0, 1 / 3, 2^53})
--> [0.1,0.30000000000000004,1.0,-0.0,100.0,0.3333333333333333,9007199254740992.0]
show(json.encode {1e15, 1e16, 1e21, 1e23, 1e-5, 1e-6, 1.5e-7})
--> [1000000000000000.0,1e+16,1e+21,1e+23,0.00001,1e-6,1.5e-7]
show(json.encode {5e-324, 1.7976931348623157e308, math.maxinteger, math.mininteger})
--> [5e-324,1.7976931348623157e+308,9223372036854775807,-9223372036854775808]
show(kind(json.encode, nan), kind(json.encode, {-inf}))
--> Invalid Invalid
show(failures(-1074, 1022, function(n) return json.decode(json.encode(2^n * 1.1)) == 2^n * 1.1 end))
--> []

--- json.decode keeps integers and floats apart
show(table.unpack(json.decode("[1, 1.0, 1e2, 1E-2, -0, -0.0, 9223372036854775807, 9223372036854775808]")))
--> 1 1.0 100.0 0.01 -0.0 -0.0 9223372036854775807 9.2233720368548e+18
exact(table.unpack(json.decode("[1e23, 9007199254740993.0, 2.2250738585072011e-308, 5e-324, 1e-400]")))
--> 9.9999999999999992e+22 9007199254740992 2.2250738585072009e-308 4.9406564584124654e-324 0
show(json.decode("1e999"), json.encode(json.decode("[1e999]")))
--> inf [1e999]
show(json.encode(json.decode(' {"id": 12345678901234567890, "a": [], "b": null, "c": 1.10, "d": 1, "d": 2} ')))
--> {"a":[],"b":null,"c":1.1,"d":2,"id":12345678901234567890}

--- JSON escapes only the characters that need it
show(json.encode("\"\\/\b\f\n\r\t\0\31 ö🛶"), json.encode("\127\u{2028}") == '"\127\u{2028}"')
--> "\"\\/\b\f\n\r\t\u0000\u001f ö🛶" true
show(json.encode {["a\n"] = 1, B = 2, ["ö"] = 3, [""] = 4})
--> {"":4,"B":2,"a\n":1,"ö":3}
show(json.decode([["\"\\\/\b\f\n\r\t\u0000\u00F6\ud83d\udef6"]]):byte(1, -1))
--> 34 92 47 8 12 10 13 9 0 195 182 240 159 155 182
show(kind(json.encode, "\255"), kind(json.encode, "\u{D800}"), kind(json.encode, {["\255"] = 1}))
--> Invalid Invalid Invalid

--- json.decode rejects malformed text
local function accepted(...)
  local texts = {}
  for _, text in ipairs {...} do texts[#texts + 1] = kind(json.decode, text) ~= "Invalid" and text or nil end
  return "[" .. table.concat(texts, " ") .. "]"
end
show(accepted("", "01", "1.", ".5", "+1", "-", "1e", "0x1", "NaN", "Infinity", "1 2", "tru"))
--> []
show(accepted("[1,]", "[1 2]", "[", '{"a":1,}', "{a:1}", '{"a"}', "{1:2}", "'a'", "\u{FEFF}1", "\f1"))
--> []
show(accepted('"a', '"\n"', '"\255"', [["\x41"]], [["\u12"]], [["\ud800"]], [["\udc00"]], [["\ud800\u0041"]]))
--> []
show(kind(json.decode, ("["):rep(127) .. ("]"):rep(127)), kind(json.decode, ("["):rep(128) .. ("]"):rep(128)))
--> no error Invalid

--- os.date formats times in UTC
show(os.date("!%Y-%m-%dT%H:%M:%S %j %a %A %b %B", 1709210096))
--> 2024-02-29T12:34:56 060 Thu Thursday Feb February
show(os.date("!%c|%x|%X|%p|%I|%y|%U|%V|%e|%z|%%", 0))
--> Thu Jan  1 00:00:00 1970|01/01/70|00:00:00|AM|12|70|00|01| 1|+0000|%
show(os.date("!%F %T", -1), os.date("!%F %T", 1 << 32), os.date("!*t", 951782400).yday)
--> 1969-12-31 23:59:59 2106-02-07 06:28:16 60
show(os.time {year = 2040, month = 14, day = 1} - os.time {year = 2041, month = 1, day = 31})
--> 86400

--- math.randomseed repeats the numbers of native Lua
math.randomseed(42)
show(math.random(1000), math.random(0), math.random())
--> 742 8333941968102511665 0.54688311243421
