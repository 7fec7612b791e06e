cmake_minimum_required(VERSION 3.13)
project(user C CXX)
set(CMAKE_CXX_STANDARD 17)
find_package(onceflight ${WANTED} REQUIRED CONFIG)
add_executable(shared user.c)
target_link_libraries(shared PRIVATE onceflight::onceflight)
add_executable(static user.c)
target_link_libraries(static PRIVATE onceflight::onceflight_static)
add_executable(cpp user.cpp)
target_link_libraries(cpp PRIVATE onceflight::onceflight)

# The static library's -lutil must not resolve to this target.
add_library(util INTERFACE)
target_link_libraries(util INTERFACE no_such_library)
